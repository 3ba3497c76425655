//! The runbook also works with a program on `raft-service`, with TLS and tokens.

use lab::process::bookings;

use crate::site::Site;

const GENERATE: &str = r#"
    "$GENERATE" bookings 8080 '--tls-cert clients/chain.pem --tls-key clients/key.pem --tokens clients/tokens'
    openssl rand -hex 32 >clients/tokens"#;

const NEW_CERTIFICATE: &str = "
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout clients/key.pem \
        -out clients/chain.pem -subj /CN=$RANDOM -addext subjectAltName=DNS:bookings.test";

#[test]
fn a_service_on_http_keeps_its_stock() {
    let prepare = format!("{GENERATE}{NEW_CERTIFICATE}");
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
        follow(&["Rolling restart", "Roll out", "Finish"]);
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

/// Adds one seat at a server, and returns the stock. It retries with the same key, also until a new certificate is used.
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
