//! Tests single attempts over real sockets.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

use super::*;

const GENEROUS: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_millis(10);
const PATIENT: Timeouts = Timeouts { connect: GENEROUS, response: GENEROUS, total: GENEROUS };

/// The body of this query is empty, so its request ends with the head.
const QUERY: Request<'_> = Request::Query { body: &[] };

const SUCCESS: &[u8] =
    b"HTTP/1.1 200 OK\r\ncontent-type: application/msgpack\r\ncontent-length: 1\r\n\r\n1";

/// Returns a listener, whose connections the kernel accepts even if the test does not.
fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// The name does not exist, which shows that an attempt does no lookup.
fn url(scheme: &str) -> Url {
    Url::parse(&format!("{scheme}://service.invalid")).unwrap()
}

fn read_head(stream: &TcpStream) {
    let mut lines = BufReader::new(stream).lines();
    while !lines.next().unwrap().unwrap().is_empty() {}
}

#[test]
fn each_address_of_a_name_keeps_its_own_connection() {
    let addresses = [(); 2].map(|()| {
        let (listener, address) = listen();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            drop(listener);
            for _ in 0..2 {
                read_head(&stream);
                stream.write_all(SUCCESS).unwrap();
            }
        });
        address
    });
    let http = Http::new(None, &[]);
    for address in addresses.repeat(2) {
        let attempt = http.send(&url("http"), address, &QUERY, PATIENT);
        assert!(matches!(attempt.reply, Reply::Success(_)), "{:?}", attempt.reply);
    }
}

#[test]
fn a_timeout_in_the_handshake_shows_that_nothing_was_sent() {
    let (_listener, address) = listen();
    let timeouts = Timeouts { connect: SHORT, ..PATIENT };
    let request = Request::Query { body: &[0] };
    let attempt = Http::new(None, &[]).send(&url("https"), address, &request, timeouts);
    assert_eq!(attempt.timing, Timing::ConnectTimedOut);
    assert!(matches!(attempt.reply, Reply::NotSent(_)), "{:?}", attempt.reply);
}

/// The large body exceeds the buffers of the sockets, so its upload stalls.
#[test]
fn a_timeout_at_a_frozen_server_leaves_the_request_lost() {
    for bytes in [1, 64 << 20] {
        let (_listener, address) = listen();
        let timeouts = Timeouts { response: 10 * SHORT, total: Duration::MAX, ..PATIENT };
        let request = Request::Query { body: &vec![0; bytes] };
        let attempt = Http::new(None, &[]).send(&url("http"), address, &request, timeouts);
        assert_eq!(attempt.timing, Timing::TimedOut);
        assert!(matches!(attempt.reply, Reply::Lost(_)), "{:?}", attempt.reply);
    }
}

#[test]
fn no_response_causes_a_panic_or_a_hang() {
    let seed = std::env::var("SEED").map_or(fastrand::u64(..), |seed| seed.parse().unwrap());
    println!("SEED={seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let (listener, address) = listen();
    for _ in 0..1_000 {
        let response = hostile_response(&mut rng);
        thread::scope(|scope| {
            scope.spawn(|| {
                let (mut stream, _) = listener.accept().unwrap();
                read_head(&stream);
                // The client may close the connection before it reads everything.
                let _ = stream.write_all(&response);
            });
            let attempt = Http::new(None, &[]).send(&url("http"), address, &QUERY, PATIENT);
            assert_ne!(attempt.timing, Timing::TimedOut);
        });
    }
}

/// Combines parts that contradict each other or exceed limits, and sometimes corrupts a byte.
fn hostile_response(rng: &mut fastrand::Rng) -> Vec<u8> {
    let statuses = [0, 100, 101, 103, 200, 200, 200, 204, 304, 307, 503, 999];
    let long_header = format!("etag: {}", "a".repeat(40_000));
    let many_headers = ["a: b"; 200].join("\r\n");
    let headers = [
        "content-type: application/msgpack",
        "content-type: application/problem+json; charset=",
        "content-length: 0",
        "content-length: 1",
        "content-length: -1",
        "content-length: 18446744073709551615",
        "transfer-encoding: chunked",
        "transfer-encoding: chunked",
        "transfer-encoding: gzip, chunked",
        "content-encoding: gzip",
        "connection: close",
        "location: ../\u{e9}",
        "etag: W/\"\u{e9}",
        "raft-leader:",
        &long_header,
        &many_headers,
    ];
    let body_parts = ["1", "1\r\n", "0\r\n", "\r\n", "\r", "1;a\r\n", "ffffffffffffffff\r\n", "{}"];

    let mut text = String::new();
    for _ in 0..rng.usize(1..=2) {
        let minor_version = rng.u8(0..=1);
        let status = rng.choice(statuses).unwrap();
        text += &format!("HTTP/1.{minor_version} {status:03} \r\n");
        for _ in 0..rng.usize(0..4) {
            text += rng.choice(headers).unwrap();
            text += "\r\n";
        }
        text += "\r\n";
        for _ in 0..rng.usize(0..6) {
            text += rng.choice(body_parts).unwrap();
        }
    }
    let mut response = text.into_bytes();
    if rng.u8(0..4) == 0 {
        let position = rng.usize(..response.len());
        response[position] = rng.u8(..);
    }
    response
}
