//! Queries that wait for another answer.

use harness::Site;
use serde_json::json;
use service_harness::ServiceSite;
use service_harness::http::{await_watchers, command, metric, query, watch};

use crate::hostile::MEBIBYTE;
use crate::tally::{add, start};

const EVALUATIONS: &str = "raft_service_watch_evaluations_total";

#[test]
fn watchers_share_an_evaluation_and_ignore_other_changes() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let url = &server.url;
    let a = json!({"Get": "a"});
    let first = query(&a).send(url);
    let request = watch(&a, first.header("etag"), 300);
    let watchers: Vec<_> = (0..100).map(|_| request.begin(url)).collect();
    await_watchers(url, 100);

    let before = metric(url, EVALUATIONS);
    command(&add("b", 1)).send(url).ok();
    // This is answered after a round that saw the change.
    assert_eq!(watch(&a, first.header("etag"), 0).send(url).status, 204);
    command(&add("a", 2)).send(url).ok();
    for mut watcher in watchers {
        let response = watcher.response().unwrap();
        assert_eq!(response.ok(), json!({"Sum": 2}));
        assert_ne!(response.header("etag"), first.header("etag"));
    }
    assert!(metric(url, EVALUATIONS) - before < 10);
}

#[test]
fn a_watcher_that_changes_servers_never_goes_backwards() {
    let site = Site::with_clients(3);
    let servers = start(&site, [1, 2, 3]);
    let all = json!("All");
    for (turn, writer) in servers.iter().cycle().take(6).enumerate() {
        command(&add(&turn.to_string(), 1)).send(&writer.url).ok();
        let latest = query(&all).send(&writer.url);
        // The answer contains a `HashMap`, whose order differs in each evaluation.
        for server in &servers {
            let response = watch(&all, latest.header("etag"), 0).send(&server.url);
            assert_eq!(response.status, 204);
            assert_eq!(response.header("etag"), latest.header("etag"));
        }
    }
}

#[test]
fn an_outdated_watcher_gets_the_answer_even_if_it_does_not_wait() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let url = &server.url;
    let a = json!({"Get": "a"});
    let outdated = query(&a).send(url);
    command(&add("a", 2)).send(url).ok();
    // The first request may get its answer before its time ends. The others arrive in the pause
    // after a round.
    for _ in 0..5 {
        let response = watch(&a, outdated.header("etag"), 0).send(url);
        assert_eq!(response.status, 200);
        assert_eq!(response.ok(), json!({"Sum": 2}));
    }
}

#[test]
fn a_watcher_that_disconnects_is_forgotten() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let all = json!("All");
    let first = query(&all).send(&server.url);
    let watcher = watch(&all, first.header("etag"), 300).begin(&server.url);
    await_watchers(&server.url, 1);
    drop(watcher);
    await_watchers(&server.url, 0);
}

#[test]
fn large_queries_of_watchers_leave_room_for_other_requests() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let url = &server.url;
    let small = json!({"Get": "a"});
    let first = query(&small).send(url);
    let tag = first.header("etag");
    // Four of these fill the limit to its last byte.
    let large = json!({"Get": "x".repeat(MEBIBYTE - r#"{"Get":""}"#.len())});
    let request = watch(&large, tag, 300);
    let _watchers: Vec<_> = (0..4).map(|_| request.begin(url)).collect();
    await_watchers(url, 4);

    assert_eq!(request.send(url).problem(), "503 busy");
    assert_eq!(watch(&small, tag, 0).send(url).status, 204);
    assert_eq!(query(&large).send(url).status, 200);
}
