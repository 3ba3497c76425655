//! Hostile clients get an error or are disconnected, while health checks and other clients are
//! served.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::body::{Body, to_bytes};
use harness::{Site, example, in_shell, wait_until};
use raft_replica::{Pid, Replica};
use raft_service::{Access, Api, Entry, StateMachine};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service_harness::http::{
    Connection, Request, await_watchers, command, get, metric, post, query, watch,
};
use service_harness::{Server, ServiceSite};
use tokio::task::JoinSet;
use tower_service::Service;

use crate::tally::{add, start};

pub const MEBIBYTE: usize = 1 << 20;

fn disconnects(url: &str, reason: &str) -> u64 {
    metric(url, &format!(r#"raft_service_disconnects_total{{reason="{reason}"}}"#))
}

/// Opens connections that send these bytes, and then neither write nor read.
pub fn stall(url: &str, count: usize, bytes: &[u8]) -> Vec<Connection> {
    let open = |_| {
        let mut connection = Connection::open(url);
        // The server may have closed it already.
        let _ = connection.write(bytes);
        connection
    };
    (0..count).map(open).collect()
}

pub fn all_but_the_last_byte(request: &Request) -> Vec<u8> {
    let mut bytes = request.to_bytes();
    bytes.pop();
    bytes
}

pub fn stock() -> Value {
    json!({"Stock": {"item": "seat"}})
}

pub fn restock(item: &str, count: u32) -> Request {
    command(&json!({"Restock": {"item": item, "count": count}}))
}

#[track_caller]
fn assert_bookings_serves(url: &str) {
    assert_eq!(get("/live").send(url).status, 200);
    assert_eq!(get("/ready").send(url).status, 200);
    restock("other", 1).send(url).ok();
    query(&stock()).send(url).ok();
}

#[test]
fn huge_and_deep_requests_get_an_error() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let url = &server.url;
    let packed =
        |body: Vec<u8>| post("/v1/command", body).header("content-type", "application/msgpack");
    for (request, expected) in [
        (post("/v1/command", vec![b' '; 8 * MEBIBYTE]), "413 too_large no"),
        (post("/v1/command", vec![b'['; MEBIBYTE]), "400 malformed no"),
        (packed(vec![0x91; MEBIBYTE]), "400 malformed no"),
        (packed(vec![0xdd, 0xff, 0xff, 0xff, 0xff]), "400 malformed no"),
    ] {
        assert_eq!(request.send(url).problem(), expected);
    }
    assert!(command(&json!("x".repeat(100_000))).send(url).body.len() < 1_000);
    assert_eq!(get("/live").header("cookie", "x".repeat(100_000)).send(url).status, 431);

    let mut endless = Connection::open(url);
    let head = "POST /v1/query HTTP/1.1\r\ncontent-type: application/json\r\ntransfer-encoding: chunked\r\n\r\n";
    let chunk = format!("1000\r\n{}\r\n", " ".repeat(0x1000));
    endless.write((head.to_owned() + &chunk.repeat(300)).as_bytes()).unwrap();
    assert_eq!(endless.response().unwrap().problem(), "413 too_large");
    assert_eq!(get("/live").send(url).status, 200);
}

#[test]
fn stalled_connections_make_room_for_new_ones() {
    let site = Site::with_clients(1);
    // This leaves 100 connections.
    let bookings = site.server_command(example("bookings"), 1, &[]);
    let server = Server::start(in_shell("ulimit -n 200", &bookings));
    server.await_ready();
    let url = &server.url;
    let first = query(&stock()).send(url);
    let mut watcher = watch(&stock(), first.header("etag"), 300).begin(url);
    await_watchers(url, 1);

    let slow_body = all_but_the_last_byte(&restock("seat", 1));
    for bytes in [&b""[..], b"GET /live HTTP/1.1\r\nhos", &slow_body] {
        let _stalled = stall(url, 120, bytes);
        assert_bookings_serves(url);
    }
    assert!(disconnects(url, "too_many_connections") > 0);
    restock("seat", 5).send(url).ok();
    assert_eq!(watcher.response().unwrap().ok(), json!({"Stock": 5}));
}

#[test]
fn stalled_uploads_give_way_to_a_new_one() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let large = query(&json!({"Get": "x".repeat(MEBIBYTE - 10)}));
    let _stalled = stall(&server.url, 16, &all_but_the_last_byte(&large));
    query(&json!("All")).send(&server.url).ok();
    assert_eq!(large.send(&server.url).status, 200);
    wait_until(|| disconnects(&server.url, "slow_request") > 0);
}

#[test]
fn stalled_queries_do_not_delay_a_large_command() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let large = query(&json!({"Get": "x".repeat(MEBIBYTE - 10)})).header("expect", "100-continue");
    let large = large.to_bytes();
    let head = &large[..large.len() - MEBIBYTE];
    let mut stalled = stall(&server.url, 16, head);
    for connection in &mut stalled {
        assert_eq!(connection.response_head().unwrap().status, 100);
    }
    command(&add(&"x".repeat(20_000), 1)).send(&server.url).ok();
    assert_eq!(disconnects(&server.url, "slow_request"), 0, "the command waited for a query");
}

#[test]
fn unread_answers_make_a_server_busy_for_large_ones_only() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let url = &server.url;
    let body = rmp_serde::to_vec(&json!({"Bytes": 8 * MEBIBYTE})).unwrap();
    let large = post("/v1/query", body).header("content-type", "application/msgpack");
    let mut unread = Vec::new();
    let refusal = loop {
        let mut connection = large.begin(url);
        let response = connection.response_head().unwrap();
        if response.status != 200 {
            break response;
        }
        unread.push(connection);
        assert!(unread.len() < 20, "the server keeps any number of answers");
    };
    assert_eq!((refusal.status, refusal.header("connection")), (503, ""));

    query(&json!("All")).send(url).ok();
    command(&add("a", 1)).send(url).ok();
    let undelivered = r#"raft_service_undelivered_bytes{path="/v1/query"}"#;
    assert!(metric(url, undelivered) > 0);
    assert_eq!(metric(url, r#"raft_service_request_seconds_count{path="/v1/command"}"#), 1);
    drop(unread);
    wait_until(|| metric(url, undelivered) == 0);
    assert_eq!(large.send(url).status, 200);
}

/// Posts a body of the largest size, and returns the code of the error.
async fn code_for_large_body(mut router: Router, path: &str) -> Value {
    let mut json = b"null".to_vec();
    json.resize(MEBIBYTE, b' ');
    let request = axum::http::Request::post(path).header("content-type", "application/json");
    let request = request.body(Body::from(json)).unwrap();
    let Ok(response) = router.call(request).await;
    let body = to_bytes(response.into_body(), MEBIBYTE).await.unwrap();
    serde_json::from_slice::<Value>(&body).unwrap()["code"].take()
}

/// A service whose queries block until [`RELEASED`] is set.
#[derive(Clone, Serialize, Deserialize)]
struct Blocked;

static RELEASED: AtomicBool = AtomicBool::new(false);

impl StateMachine for Blocked {
    type Command = ();
    type Response = ();

    fn apply(&mut self, (): (), _: &Entry) {}
}

impl raft_service::Service for Blocked {
    type Query = ();
    type Answer = ();

    fn query(&self, (): &()) {
        wait_until(|| RELEASED.load(Ordering::Relaxed));
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_queries_leave_room_for_commands() {
    let site = Site::with_clients(1);
    let config = site.config();
    let replica = Replica::start(&config, Pid::new(1), site.data(1), Blocked).unwrap();
    wait_until(|| replica.read(|_| ()).is_ok());
    let router = Api::new(Arc::new(replica), &config, Access::Anyone).unwrap().router();

    let mut queries = JoinSet::new();
    for _ in 0..33 {
        queries.spawn(code_for_large_body(router.clone(), "/v1/query"));
    }
    let last_query = queries.join_next().await.unwrap().unwrap();
    let command = code_for_large_body(router.clone(), "/v1/command").await;
    RELEASED.store(true, Ordering::Relaxed);
    assert_eq!(last_query, "busy");
    assert_ne!(command, "busy");
}
