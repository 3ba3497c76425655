//! The runbook also works with a program on `raft-service`, with TLS and tokens.

use replication_lab::programs::bookings;

use crate::site::{Site, procedure};

#[test]
fn a_service_with_the_certificate_and_the_tokens_of_the_book_keeps_its_stock() {
    let commands = procedure("The working directory").replace("board", "bookings");
    let prepare = commands.replace("mkdir work && cd work", "PATH=$PWD:$PATH");
    Site::with_program(&bookings().unwrap(), &prepare, |site| {
        let mut stock = 0;
        let mut follow = |heading| {
            site.follow(heading);
            for pid in 1..=3 {
                stock += 1;
                assert_eq!(restock(site, pid), stock);
            }
        };
        follow("First start");
        site.run("cp releases/$name-{1,2}; echo another release >>releases/$name-2");
        site.select_release(2);
        follow("Roll out");
        site.select_release(1);
        follow("After a majority");

        let processes = site.processes();
        site.run(&commands[commands.find("openssl req").unwrap()..]);
        follow("Certificates and tokens");
        assert_eq!(site.processes(), processes);
    });
}

/// Adds one seat at a server, and returns the stock. It retries with the same key, also until a new
/// certificate is used.
fn restock(site: &Site, pid: u32) -> u64 {
    let script = format!(
        r#"read -r token _ <clients/tokens
        post() {{
            curl -sSf --retry 30 --retry-delay 1 --retry-all-errors --noproxy '*' --cacert clients/chain.pem \
                --oauth2-bearer "$token" -X POST "https://10.0.0.{pid}:8080$@"
        }}
        key=$(post /v1/ids)
        post /v1/command -H "Idempotency-Key: $key" -H 'Content-Type: application/json' \
            -d '{{"Restock": {{"item": "seat", "count": 1}}}}' | jq .Ok.Restocked.stock"#
    );
    site.run(&script).trim().parse().unwrap()
}
