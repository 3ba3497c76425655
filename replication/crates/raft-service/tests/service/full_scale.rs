//! Attacks a process at full scale, and checks its memory. Each test takes a minute or two, and
//! needs Linux and 14,000 open files:
//!
//! ```sh
//! cargo test --release -p raft-service -- --ignored --nocapture --test-threads 1 full_scale::
//! ```

use std::thread;
use std::time::{Duration, Instant};

use harness::{Process, Site, example};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use service_harness::http::{Request, await_watchers, command, get, post, query, watch};
use service_harness::{Server, ServiceSite};

use crate::hostile::{MEBIBYTE, all_but_the_last_byte, restock, stall, stock};
use crate::tally::create_certificate;

const MAX_MEBIBYTES: usize = 256;

struct Target {
    process: Process,
    url: String,
}

impl Target {
    fn start(site: &Site, options: &[&str]) -> Self {
        let limit = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
        let [Server { process, url, .. }] = site.start_service(example("bookings"), [1], options);
        Self { process, url }
    }

    /// Checks that honest clients are served. Returns the peak memory of the process.
    fn check(&self, situation: &str) -> usize {
        let connections = self.count_connections();
        let begun = Instant::now();
        for request in [get("/live"), get("/ready"), restock("other", 1), query(&stock())] {
            assert_eq!(authorized(request).send(&self.url).status, 200, "{situation}");
        }
        let time = begun.elapsed();
        let peak = self.process.peak_mebibytes();
        println!("{situation}: {connections} open, {time:.0?} for four requests, peak {peak} MiB");
        peak
    }

    /// Opens groups of stalled connections, and waits until the server closes them.
    fn survive(&self, attack: &str, groups: &[(usize, &[u8])]) {
        self.survive_with_idle(attack, groups, 0);
    }

    /// Works like `survive`, for an attack in which up to `idle` connections are answered
    /// completely, and stay open.
    fn survive_with_idle(&self, attack: &str, groups: &[(usize, &[u8])], idle: u64) {
        let stalled: Vec<_> =
            groups.iter().map(|&(count, bytes)| stall(&self.url, count, bytes)).collect();
        self.check(attack);
        let begun = Instant::now();
        while self.count_connections() > idle + 1 {
            assert!(begun.elapsed() < Duration::from_secs(90), "connections stay open");
            thread::sleep(Duration::from_millis(500));
        }
        assert!(self.check("  after the disconnections") < MAX_MEBIBYTES);
        drop(stalled);
    }

    /// On a slow machine, the first connections of an attack time out before the last ones open.
    fn count_connections(&self) -> u64 {
        authorized(get("/metrics")).send(&self.url).metric("raft_service_connections")
    }

    /// Returns a query whose answer is about 100 kB long.
    fn create_large_answer(&self) -> Value {
        restock("stadium", 1_000).send(&self.url).ok();
        let book = command(&json!({"Book": {"item": "stadium", "customer": "x".repeat(100)}}));
        for mut connection in stall(&self.url, 1_000, &book.to_bytes()) {
            connection.response().unwrap().ok();
        }
        json!({"Bookings": {"item": "stadium"}})
    }
}

fn authorized(request: Request) -> Request {
    request.header("authorization", "Bearer token-of-a-writer")
}

fn slow_headers() -> Vec<u8> {
    all_but_the_last_byte(&get("/live").header("cookie", "x".repeat(2_500)))
}

fn slow_body(bytes: usize) -> Vec<u8> {
    all_but_the_last_byte(&post("/v1/command", vec![b' '; bytes]))
}

#[test]
#[ignore = "see the top of this file"]
fn an_open_server_survives_stalled_clients() {
    let site = Site::with_clients(1);
    let target = Target::start(&site, &[]);
    let unread = query(&target.create_large_answer()).to_bytes().repeat(100);
    target.survive("12,000 idle connections", &[(12_000, b"")]);
    target.survive("12,000 slow headers", &[(12_000, &slow_headers())]);
    target.survive("12,000 slow bodies", &[(12_000, &slow_body(100))]);
    target.survive("1,000 slow bodies of 1 MiB", &[(1_000, &slow_body(MEBIBYTE))]);
    target.survive_with_idle(
        "idle connections, slow headers, slow bodies and unread responses",
        &[(10_000, b""), (2_000, &slow_headers()), (200, &slow_body(MEBIBYTE)), (100, &unread)],
        100,
    );
}

#[test]
#[ignore = "see the top of this file"]
fn a_server_with_tls_survives_clients_without_a_token() {
    let site = Site::with_clients(1);
    create_certificate(&site, "server");
    site.write("tokens", "token-of-a-writer");
    let options = ["--tls-cert", "server.pem", "--tls-key", "server.key", "--tokens", "tokens"];
    let target = Target::start(&site, &options);
    let wrong_token = restock("seat", 1).header("authorization", "Bearer wrong").to_bytes();
    target.survive("12,000 slow headers", &[(12_000, &slow_headers())]);
    target.survive_with_idle(
        "wrong tokens, health checks and slow bodies",
        &[(6_000, &wrong_token), (6_000, &get("/live").to_bytes()), (200, &slow_body(MEBIBYTE))],
        2_048,
    );
}

#[test]
#[ignore = "see the top of this file"]
fn ten_thousand_watchers_get_their_answers() {
    let site = Site::with_clients(1);
    let target = Target::start(&site, &[]);
    let url = &target.url;
    let first = query(&stock()).send(url);
    let watchers = stall(url, 10_000, &watch(&stock(), first.header("etag"), 300).to_bytes());
    await_watchers(url, 10_000);
    let _idle = stall(url, 3_000, b"");
    target.check("10,000 watchers and 3,000 idle connections");

    restock("seat", 5).send(url).ok();
    for mut watcher in watchers {
        assert_eq!(watcher.response().unwrap().ok(), json!({"Stock": 5}));
    }
    assert!(target.check("  after their answers") < MAX_MEBIBYTES);
}
