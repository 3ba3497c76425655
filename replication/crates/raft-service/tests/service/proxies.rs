//! The behaviour that proxies and load balancers rely on. `replication/lab/tests/proxies` runs real
//! ones.

use std::io::{self, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;

use harness::{BOUND, Signal, Site, example, wait_until};
use rustls::crypto::ring;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::json;
use service_harness::ServiceSite;
use service_harness::http::{
    Connection, await_watchers, command, get, post, query, request, watch,
};

use crate::hostile::{restock, stock};
use crate::tally::{add, create_certificate, start};

#[test]
fn a_response_that_leaves_a_body_unread_announces_the_end_of_its_connection() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let body = vec![b' '; 30_000];
    for refused in [
        post("/v1/command", body.clone()).header("idempotency-key", "invalid"),
        post("/v1/query", body.clone()).header("origin", "https://other.test"),
        post("/unknown", body),
    ] {
        let response = refused.send(&server.url);
        assert_eq!(response.header("connection"), "close", "{response:?}");
    }
}

#[test]
fn a_connection_survives_an_error_after_its_body_was_read() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let mut connection = Connection::open(&server.url);
    for (request, status) in
        [(command(&json!("Internal")), 400), (post("/v1/ids", "{}"), 200), (get("/unknown"), 404)]
    {
        connection.write(&request.to_bytes()).unwrap();
        let response = connection.response().unwrap();
        assert_eq!((response.status, response.header("connection")), (status, ""));
    }
}

#[test]
fn the_default_health_checks_of_load_balancers_pass() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    for check in ["OPTIONS / HTTP/1.0", "OPTIONS /ready HTTP/1.0", "GET /?check=1 HTTP/1.0"] {
        let mut connection = Connection::open(&server.url);
        connection.write(format!("{check}\r\n\r\n").as_bytes()).unwrap();
        assert_eq!(connection.response().unwrap().status, 200, "{check}");
    }
    assert_eq!(request("DELETE", "/ready").send(&server.url).status, 405);
}

#[test]
fn a_server_that_is_cut_off_ends_its_watches_and_sends_its_clients_away() {
    let site = Site::with_clients(4);
    site.set_info("voter", |pid| json!(pid != 4));
    let [voter, two, three, learner] = start(&site, [1, 2, 3, 4]);
    let all = json!("All");
    let current = query(&all).send(&voter.url);
    let watchers = [&voter, &learner].map(|server| {
        let watcher = watch(&all, current.header("etag"), 300).begin(&server.url);
        await_watchers(&server.url, 1);
        watcher
    });
    drop((two, three));

    for mut watcher in watchers {
        let response = watcher.response().unwrap();
        assert_eq!(response.problem(), "503 unavailable");
        assert_eq!(response.header("connection"), "close");
    }
    // A command is no longer even proposed.
    wait_until(|| command(&add("a", 1)).send(&voter.url).problem() == "503 unavailable no");
    assert_eq!(query(&all).send(&learner.url).header("connection"), "close");
    assert_eq!(get("/ready").send(&voter.url).status, 503);
}

#[test]
fn after_sigterm_a_server_drains_until_sigint() {
    let site = Site::with_clients(1);
    let [mut server] = site.start_service(example("bookings"), [1], &["--drain", "3600"]);
    let url = &server.url;
    let first = query(&stock()).send(url);
    assert_eq!(first.header("connection"), "");
    let mut watcher = watch(&stock(), first.header("etag"), 300).begin(url);
    await_watchers(url, 1);

    server.process.signal(Signal::TERM);
    wait_until(|| get("/ready").send(url).status == 503);
    // `timeout` sends its signal twice.
    server.process.signal(Signal::TERM);
    assert_eq!(get("/live").send(url).status, 200);
    for response in [restock("seat", 1).send(url), watcher.response().unwrap()] {
        assert_eq!((response.status, response.header("connection")), (200, "close"));
    }

    server.process.signal(Signal::INT);
    assert_eq!(server.process.finish().code, Some(0));
}

fn connect(url: &str) -> TcpStream {
    let (_scheme, address) = url.split_once("://").unwrap();
    let socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(BOUND)).unwrap();
    socket
}

#[test]
fn a_checker_that_closes_its_sending_side_gets_its_response() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    for (path, end) in [("/live", "live\n"), ("/ready", "ready\n"), ("/metrics", "# EOF\n")] {
        let mut socket = connect(&server.url);
        socket.write_all(&get(path).to_bytes()).unwrap();
        socket.shutdown(Shutdown::Write).unwrap();
        let response = io::read_to_string(socket).unwrap();
        assert!(response.ends_with(end), "{path}: {response}");
    }
}

#[test]
fn a_watch_ends_with_a_connection_that_began_with_a_health_check() {
    let site = Site::with_clients(1);
    let [server] = start(&site, [1]);
    let all = json!("All");
    let first = query(&all).send(&server.url);
    let mut connection = get("/ready").begin(&server.url);
    connection.response().unwrap();
    connection.write(&watch(&all, first.header("etag"), 300).to_bytes()).unwrap();
    await_watchers(&server.url, 1);
    drop(connection);
    await_watchers(&server.url, 0);
}

#[test]
#[expect(deprecated, reason = "the server uses `ring` too")]
fn a_checker_may_offer_only_http_1_0_over_tls() {
    let site = Site::with_clients(1);
    create_certificate(&site, "server");
    let options = ["--tls-cert", "server.pem", "--tls-key", "server.key"];
    let [server] = site.start_service(example("bookings"), [1], &options);

    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(site.path("server.pem")).unwrap()).unwrap();
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.0".to_vec()];
    let socket = connect(&server.url);
    let name = socket.peer_addr().unwrap().ip().into();
    let session = ClientConnection::new(Arc::new(config), name).unwrap();

    let mut stream = StreamOwned::new(session, socket);
    stream.write_all(b"GET /live HTTP/1.0\r\n\r\n").unwrap();
    stream.sock.shutdown(Shutdown::Write).unwrap();
    let response = io::read_to_string(stream).unwrap();
    assert!(response.starts_with("HTTP/1.0 200"), "{response}");
}
