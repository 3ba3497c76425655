//! Drives random connections against a process, and checks its responses and its memory.
//!
//! Each connection pipelines random requests, with and without a token, `Expect` and chunks. Its
//! client either reads the responses, or misbehaves and keeps the connection open until the end of
//! the test.
//!
//! `CONNECTION_SEED` selects the first seed, and `CONNECTIONS` their number. `.ci/nightly` runs
//! more of them than `cargo test`.

use std::time::Duration;
use std::{env, thread};

use fastrand::Rng;
use harness::{BOUND, Site, example, wait_until};
use serde_json::json;
use service_harness::ServiceSite;
use service_harness::http::{Connection, command, get};

use crate::tally::create_certificate;

const TOKEN: &str = "a-token-that-may-write";

/// The size of the stored document, and of the largest body. It is above each limit for small
/// messages.
const LARGE_BYTES: usize = 40_000;

/// A flood ends after this many bytes, or when the server stops reading.
const MAX_FLOOD_BYTES: usize = 16 << 20;
const FLOOD_PATIENCE: Duration = Duration::from_millis(200);

const CLIENT_THREADS: u64 = 8;

/// The growth that is allowed for one connection, and for the log, the caches and the allocator
/// together.
const KIBIBYTES_PER_CONNECTION: usize = 64;
const SLACK_MEBIBYTES: usize = 12;

/// A request, and what a correct server does with it.
struct Exchange {
    bytes: Vec<u8>,
    status: u16,
    is_head: bool,
}

#[test]
fn random_connections_get_correct_responses_in_bounded_memory() {
    let site = Site::with_clients(1);
    site.write("tokens", TOKEN);
    create_certificate(&site, "server");
    let tokens = ["--tokens", "tokens"];
    let tls = ["--tokens", "tokens", "--tls-cert", "server.pem", "--tls-key", "server.key"];
    let first_seed = number_from("CONNECTION_SEED").unwrap_or(0);
    let count = number_from("CONNECTIONS").unwrap_or(24);
    check_server(&site, &tokens, first_seed, count);
    check_server(&site, &tls, first_seed + count, count);
}

fn check_server(site: &Site, options: &[&str], first_seed: u64, count: u64) {
    let [server] = site.start_service(example("documents"), [1], options);
    let url = &server.url;
    let put = command(&json!({"Put": {"key": "large", "value": "x".repeat(LARGE_BYTES)}}));
    let put = put.header("authorization", format!("Bearer {TOKEN}"));
    put.send(url).ok();
    let before = server.process.peak_mebibytes();

    let open_connections: Vec<_> = thread::scope(|scope| {
        let client = |number| {
            let seeds = (first_seed + number..first_seed + count).step_by(CLIENT_THREADS as usize);
            scope.spawn(move || seeds.map(|seed| run_client(url, seed)).collect::<Vec<_>>())
        };
        let clients: Vec<_> = (0..CLIENT_THREADS).map(client).collect();
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });

    assert_eq!(get("/live").send(url).status, 200);
    wait_until(|| put.send(url).status == 200);
    let growth = server.process.peak_mebibytes() - before;
    let allowed = SLACK_MEBIBYTES + open_connections.len() * KIBIBYTES_PER_CONNECTION / 1_024;
    println!("{url}: the server has grown by {growth} of at most {allowed} MiB");
    assert!(growth <= allowed, "the server has grown by {growth} MiB");
}

fn number_from(variable: &str) -> Option<u64> {
    env::var(variable).ok().map(|text| text.parse().unwrap())
}

/// Returns the connection, so that the server cannot free its memory.
fn run_client(url: &str, seed: u64) -> Connection {
    let mut random = Rng::with_seed(seed);
    let exchanges: Vec<_> =
        (0..random.usize(1..=4)).map(|_| random_exchange(&mut random)).collect();
    let mut bytes: Vec<u8> = exchanges.iter().flat_map(|exchange| exchange.bytes.clone()).collect();
    let mut connection = connect(url, BOUND);
    // The server may close the connection of a misbehaving client at any time, so its writes may
    // fail.
    match random.u8(..8) {
        0 => {
            let _ = connection.write(&bytes[..random.usize(..bytes.len())]);
        }
        1 => {
            let position = random.usize(..bytes.len().min(300));
            bytes[position] = random.u8(..);
            let _ = connection.write(&bytes);
        }
        2 | 3 => return flood(url, &exchanges[0]),
        _ => converse(&mut connection, &exchanges, &mut random, seed),
    }
    connection
}

/// Retries, because a server on a busy machine drops the handshakes that have waited for too long.
fn connect(url: &str, write_timeout: Duration) -> Connection {
    let mut connection = None;
    wait_until(|| {
        connection = Connection::try_open(url, write_timeout).ok();
        connection.is_some()
    });
    connection.unwrap()
}

/// Repeats a request without reading any response.
fn flood(url: &str, exchange: &Exchange) -> Connection {
    let mut connection = connect(url, FLOOD_PATIENCE);
    let burst = exchange.bytes.repeat((64 << 10) / exchange.bytes.len());
    for _ in 0..MAX_FLOOD_BYTES / burst.len() {
        if connection.write(&burst).is_err() {
            break;
        }
    }
    connection
}

/// Sends requests in random pieces, and checks that they are answered in order until the server
/// announces the end.
fn converse(connection: &mut Connection, exchanges: &[Exchange], random: &mut Rng, seed: u64) {
    // A client that wrote more without reading could block together with the server.
    for pipeline in exchanges.chunk_by(|_, next| next.bytes.len() < LARGE_BYTES) {
        for exchange in pipeline {
            let (first, second) = exchange.bytes.split_at(random.usize(..exchange.bytes.len()));
            // A write fails only after the server has answered an earlier request and closed the
            // connection.
            let _ = connection.write(first).and_then(|()| connection.write(second));
        }
        for exchange in pipeline {
            let response = loop {
                let response = match exchange.is_head {
                    true => connection.response_head(),
                    false => connection.response(),
                };
                let response = response.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                if response.status != 100 {
                    break response;
                }
            };
            // The floods may overload the server.
            let is_overloaded = response.status == 503 && exchange.status == 200;
            assert!(
                response.status == exchange.status || is_overloaded,
                "seed {seed}: {response:?}"
            );
            if response.header("connection") == "close" {
                return;
            }
        }
    }
}

fn random_exchange(random: &mut Rng) -> Exchange {
    let padding = " ".repeat(*random.choice(&[0, 0, 0, 100, LARGE_BYTES]).unwrap());
    let get = |key: &str| json!({"Get": {"key": key}}).to_string() + &padding;
    let (target, body, status) = match random.u8(..8) {
        0 => ("HEAD /live", "x".to_owned(), 200),
        1 => ("HEAD /unknown", "x".to_owned(), 404),
        2 => ("GET /live", String::new(), 200),
        3 => ("POST /v1/query", get("large"), 200),
        4 => ("POST /v1/query", get("missing"), 200),
        5 => ("POST /v1/command", json!({"Delete": {"key": "missing"}}).to_string(), 200),
        6 => ("POST /v1/command", "{".to_owned() + &padding, 400),
        _ => ("POST /v1/ids", String::new(), 200),
    };
    let mut head = format!("{target} HTTP/1.1\r\n");
    let is_post = target.starts_with("POST");
    let has_token = is_post && random.u8(..5) > 0;
    if has_token {
        head += &format!("authorization: Bearer {TOKEN}\r\ncontent-type: application/json\r\n");
    }
    if random.bool() {
        head += "expect: 100-continue\r\n";
    }
    let framed_body = match random.u8(..4) {
        0 => in_chunks(&body, random),
        _ => format!("content-length: {}\r\n\r\n{body}", body.len()),
    };
    Exchange {
        bytes: (head + &framed_body).into_bytes(),
        status: if is_post && !has_token { 401 } else { status },
        is_head: target.starts_with("HEAD"),
    }
}

fn in_chunks(mut body: &str, random: &mut Rng) -> String {
    let mut text = "transfer-encoding: chunked\r\n\r\n".to_owned();
    while !body.is_empty() {
        let (chunk, rest) = body.split_at(random.usize(1..=body.len()));
        text += &format!("{:x}\r\n{chunk}\r\n", chunk.len());
        body = rest;
    }
    text + "0\r\n\r\n"
}
