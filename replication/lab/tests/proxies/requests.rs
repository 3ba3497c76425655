//! The API works through the proxies.

use harness::poll;
use serde_json::json;
use service_harness::http::{command, post, query, watch};

use crate::deployment::{authorized, restock, stock, stock_query};
use crate::load::{KeepAlive, assert_harmless};
use crate::proxy::{PROXY, behind_each_proxy};

#[test]
fn a_command_with_a_key_is_applied_once_and_wakes_a_watcher() {
    behind_each_proxy(|deployment| {
        let before = authorized(query(&stock_query())).send(PROXY);
        let mut watcher = authorized(watch(&stock_query(), before.header("etag"), 30)).begin(PROXY);
        poll("the watcher", || deployment.total("raft_service_watchers"), |count| *count == 1);

        let id = authorized(post("/v1/ids", "")).send(PROXY).ok();
        let request = restock().header("idempotency-key", id);
        // The proxy sends each repetition to another server.
        for _ in 0..3 {
            assert_eq!(request.send(PROXY).ok(), json!({"Ok": {"Restocked": {"stock": 1}}}));
        }
        assert_eq!(watcher.response().unwrap().ok(), json!({"Stock": 1}));
        assert_eq!(stock(PROXY), 1);
    });
}

#[test]
fn a_watch_accepts_the_weak_tag_of_a_compressed_answer() {
    behind_each_proxy(|_| {
        // nginx does not compress very short answers.
        restock().send(PROXY).ok();
        let book = command(&json!({"Book": {"item": "seat", "customer": "x".repeat(100)}}));
        authorized(book).send(PROXY).ok();
        let bookings = json!({"Bookings": {"item": "seat"}});
        let compressed = authorized(query(&bookings)).header("accept-encoding", "gzip").send(PROXY);
        assert_eq!(compressed.header("content-encoding"), "gzip");
        let tag = compressed.header("etag");
        assert!(tag.starts_with("W/"), "{tag}");

        let escaped = tag.replace('/', "%2F").replace('"', "%22");
        let response = authorized(watch(&bookings, &escaped, 0)).send(PROXY);
        assert_eq!(response.status, 204, "{response:?}");
    });
}

#[test]
fn the_default_wait_of_a_watch_ends_before_the_proxy_times_out() {
    behind_each_proxy(|deployment| {
        let current = authorized(query(&stock_query())).send(PROXY);
        let path = format!("/v1/query?unless={}", current.header("etag").trim_matches('"'));
        let response = authorized(post(&path, stock_query().to_string())).send(PROXY);
        assert_eq!(response.status, 204, "{response:?}");
        // The proxy did not hide a timeout by asking another server.
        assert_eq!(deployment.total(r#"raft_service_responses_total{path="/v1/query""#), 2);
    });
}

#[test]
fn large_bodies_with_an_outdated_token_fail_only_their_own_requests() {
    behind_each_proxy(|_| {
        assert_harmless(|| {
            let mut client = KeepAlive::default();
            for bytes in [10_000, 20_000, 30_000, 60_000, 300_000].repeat(400) {
                let large = post("/v1/command", vec![b' '; bytes]);
                let response = client.send(&large.header("authorization", "Bearer outdated"));
                assert_eq!(response.status, 401, "{bytes} bytes: {response:?}");
            }
        });
    });
}

#[test]
fn busy_servers_stay_in_the_pool() {
    const MAX_BODY_BYTES: usize = 1 << 20;
    behind_each_proxy(|deployment| {
        // Four of these fill a server's limit for large watchers.
        let item = "x".repeat(MAX_BODY_BYTES - r#"{"Stock":{"item":""}}"#.len());
        let large = json!({"Stock": {"item": item}});
        let current = authorized(query(&large)).send(PROXY);
        let request = authorized(watch(&large, current.header("etag"), 300));
        let urls = deployment.servers.urls().into_iter().cycle().take(12);
        let _watchers: Vec<_> = urls.map(|url| request.begin(&url)).collect();
        poll("the watchers", || deployment.total("raft_service_watchers"), |count| *count == 12);

        for _ in 0..3 {
            assert_eq!(request.send(PROXY).problem(), "503 busy");
            restock().send(PROXY).ok();
        }
    });
}
