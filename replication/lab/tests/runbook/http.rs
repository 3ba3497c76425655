//! The runbook also works with a program on `raft-service`, with TLS and tokens.

use replication_lab::programs::bookings;

use crate::site::Site;

const INIT: &str = "./raftctl init bookings; openssl rand -hex 32 >clients/tokens";

const NEW_CERTIFICATE: &str = "
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout clients/key.pem \
        -out clients/chain.pem -subj /CN=$RANDOM -addext subjectAltName=DNS:bookings.test";

#[test]
fn a_service_on_http_keeps_its_stock() {
    let prepare = format!("{INIT}{NEW_CERTIFICATE}");
    Site::with_program(&bookings().unwrap(), &prepare, |site| {
        let mut stock = 0;
        let mut follow = |headings: &[&str]| {
            for heading in headings {
                site.follow(heading);
            }
            for pid in 1..=3 {
                stock += 1;
                assert_eq!(restock(site, pid), stock);
            }
        };
        follow(&["First start"]);
        site.run("cp $name next; echo another release >>next/$name");
        follow(&["Rolling restart", "Rehearse", "Roll out"]);
        follow(&["Grow", "Shrink"]);
        site.lose_disk(3);
        follow(&["Lost disk"]);
        follow(&["New addresses"]);
        follow(&["Rotate a key", "Diagnose"]);
        site.run(NEW_CERTIFICATE);
        follow(&["Certificates and tokens"]);
        follow(&["Back up", "Restore"]);
    });
}

#[test]
fn a_new_machine_that_the_certificate_does_not_name_is_noticed_before_anything_changes() {
    let with_names = |names| NEW_CERTIFICATE.replace("DNS:bookings.test", names);
    let prepare = format!("{INIT}{}", with_names("IP:10.0.0.1,IP:10.0.0.2,IP:10.0.0.3"));
    Site::with_program(&bookings().unwrap(), &prepare, |site| {
        site.follow("First start");
        let errors = site.run_to_failure("./cluster add 4 10.0.0.4");
        assert!(errors.contains("but not 10.0.0.4"), "{errors}");

        site.run(&with_names("IP:10.0.0.1,IP:10.0.0.2,IP:10.0.0.3,IP:10.0.0.4"));
        site.run(
            "./cluster push
            ./cluster add 4 10.0.0.4 --learner
            for machine in 1 4; do
                curl -fsS --retry 30 --retry-all-errors --cacert clients/chain.pem https://10.0.0.$machine:8080/ready
            done
            on 4 systemctl is-active $name-backup.timer
            ./raftctl inspect machine-4/var/backups/$name/*.backup",
        );
        assert_eq!(site.status(4)["role"], "learner");
        site.follow("Promote a learner");
        assert_ne!(site.status(4)["role"], "learner");
    });
}

/// Adds one seat at a server, and returns the stock. It retries with the same key, also until a new
/// certificate is used.
fn restock(site: &Site, pid: u32) -> u64 {
    let script = format!(
        r#"address=$(jq -r '.object.Servers[] | select(.mypid == {pid}).info.clients' config.json)
        post() {{
            curl -sSf --retry 30 --retry-delay 1 --retry-all-errors --noproxy '*' --cacert clients/chain.pem \
                --connect-to "::$address" --oauth2-bearer "$(<clients/tokens)" -X POST "https://bookings.test$@"
        }}
        key=$(post /v1/ids)
        post /v1/command -H "Idempotency-Key: $key" -H 'Content-Type: application/json' \
            -d '{{"Restock": {{"item": "seat", "count": 1}}}}' | jq .Ok.Restocked.stock"#
    );
    site.run(&script).trim().parse().unwrap()
}
