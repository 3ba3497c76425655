//! Tests the client's HTTP against servers that follow a script. The tests of `raft-service` use real servers.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use raft_client::{BuildError, Error, ProposeError};

type Client = raft_client::Client<u8, u8, u8, u8>;

const ID: &str = "019b7851-5a00-7cc3-98c4-dc0c0c07398f";

/// Nothing listens at this port.
const DEAD_URL: &str = "http://127.0.0.1:1";

/// The behaviour of a server after it reads a request.
enum Step {
    Respond(String),
    RespondAndClose(String),
    /// Waits until the client closes the connection.
    Freeze,
}

struct Server {
    url: String,
    /// The head of each request, in lower case.
    requests: Receiver<String>,
}

impl Server {
    /// Starts a server that takes one step for each request.
    fn start(steps: impl IntoIterator<Item = Step>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let steps: Vec<_> = steps.into_iter().collect();
        let (sender, requests) = mpsc::sync_channel(steps.len());
        thread::spawn(move || {
            let mut steps = steps.into_iter();
            for stream in listener.incoming() {
                let mut stream = BufReader::new(stream.unwrap());
                while let Some(head) = read_request(&mut stream) {
                    sender.send(head).unwrap();
                    match steps.next().expect("the script has a step for each request") {
                        Step::Respond(text) => write!(stream.get_mut(), "{text}").unwrap(),
                        Step::RespondAndClose(text) => {
                            write!(stream.get_mut(), "{text}").unwrap();
                            break;
                        }
                        Step::Freeze => {}
                    }
                }
            }
        });
        Self { url, requests }
    }
}

/// Reads a request, and returns its head. Returns `None` if the client closed the connection.
fn read_request(stream: &mut BufReader<TcpStream>) -> Option<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).ok()? == 0 {
            return None;
        }
    }
    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    stream.read_exact(&mut vec![0; length.parse().unwrap()]).ok()?;
    Some(head)
}

fn response(status: u16, headers: &str, body: &str) -> Step {
    let length = body.len();
    Step::Respond(format!(
        "HTTP/1.1 {status} \r\n{headers}\r\ncontent-length: {length}\r\n\r\n{body}"
    ))
}

fn new_id() -> Step {
    response(200, "content-type: application/json", &format!("\"{ID}\""))
}

/// MessagePack encodes a number below 128 as one byte.
fn success(number: u8, tag: &str) -> Step {
    let headers = format!("content-type: application/msgpack\r\netag: {tag}");
    response(200, &headers, &char::from(number).to_string())
}

fn problem(status: u16, body: &str) -> Step {
    response(status, "content-type: application/problem+json", body)
}

fn refusal() -> Step {
    problem(403, r#"{"code": "forbidden", "detail": "no", "this_attempt_applied": "no"}"#)
}

#[test]
fn a_refusal_after_failed_connections_is_not_applied() {
    let close = "content-type: application/problem+json\r\nconnection: close";
    let busy = r#"{"code": "busy", "detail": "no", "this_attempt_applied": "no"}"#;
    let server = Server::start([new_id(), response(503, close, busy), refusal()]);
    let result = Client::new([&server.url, DEAD_URL]).unwrap().propose(&1);
    let Err(ProposeError::NotApplied(Error::Service(problem))) = result else {
        panic!("{result:?}");
    };
    assert_eq!(problem.status, 403);
    assert_eq!(problem.code, "forbidden");
}

/// The first attempt uses the pooled connection of the request for an id.
#[test]
fn a_refusal_after_anything_but_a_response_of_the_service_is_unknown() {
    let cut_short =
        "HTTP/1.1 200 \r\ncontent-type: application/msgpack\r\ncontent-length: 9\r\n\r\n1";
    let first_steps = [
        Step::RespondAndClose(String::new()),
        Step::RespondAndClose(cut_short.to_owned()),
        Step::RespondAndClose("not HTTP\r\n\r\n".to_owned()),
        Step::Freeze,
        response(200, "content-type: text/html", "1"),
        response(204, "server: proxy", ""),
        response(307, "location: /elsewhere", ""),
        response(400, "content-type: text/html", "<h1>Bad Request</h1>"),
        response(503, "content-type: text/html", "<h1>Unavailable</h1>"),
        problem(400, r#"{"title": "from a proxy"}"#),
        problem(504, r#"{"code": "upstream", "detail": "from a proxy"}"#),
    ];
    for (number, first_step) in first_steps.into_iter().enumerate() {
        let server = Server::start([new_id(), first_step, refusal()]);
        let result = Client::new([&server.url]).unwrap().propose(&1);
        let Err(ProposeError::Unknown { id, source: Error::Service(_) }) = result else {
            panic!("case {number}: {result:?}");
        };
        let commands: Vec<_> = server.requests.try_iter().skip(1).collect();
        assert_eq!(commands.len(), 2, "case {number}");
        for head in commands {
            assert!(head.starts_with("post /v1/command "), "{head}");
            assert!(head.contains(&format!("idempotency-key: {id}\r\n")), "{head}");
        }
    }
}

#[test]
fn a_watch_sends_the_token_and_the_last_digest_below_the_path_of_its_url() {
    let unchanged = response(204, "server: test", "");
    let server = Server::start([success(1, "W/\"abc\""), unchanged, success(2, "\"def\"")]);
    let url = format!("{}/seats/", server.url);
    let client = Client::builder([url]).token("secret").build().unwrap();

    let answers: Vec<_> = client.watch(&0).take(2).map(Result::unwrap).collect();

    assert_eq!(answers, [1, 2]);
    let last = server.requests.try_iter().last().unwrap();
    assert!(last.starts_with("post /seats/v1/query?unless=abc&wait=10 "), "{last}");
    assert!(last.contains("authorization: bearer secret\r\n"), "{last}");
}

#[test]
fn a_host_name_is_resolved_and_sent_as_the_host() {
    let server = Server::start([success(1, "a")]);
    let url = server.url.replace("127.0.0.1", "localhost");

    assert_eq!(Client::new([url]).unwrap().query(&0).unwrap(), 1);

    let head = server.requests.recv().unwrap();
    assert!(head.contains("host: localhost:"), "{head}");
}

#[test]
fn a_time_that_no_id_can_hold_is_ignored() {
    let headers = format!("content-type: application/msgpack\r\nraft-time: {}", u64::MAX);
    let answer = response(200, &headers, "\x01");
    let server = Server::start([answer, new_id()]);
    let client = Client::new([&server.url]).unwrap();

    client.query(&0).unwrap();
    assert_eq!(client.new_id().unwrap().to_string(), ID);
}

#[test]
fn the_longest_timeout_and_the_latest_time_cause_no_overflow() {
    let latest = "\"ffffffff-ffff-7fff-bfff-ffffffffffff\"";
    let latest_id = response(200, "content-type: application/json", latest);
    let server = Server::start([latest_id, success(1, "a"), success(2, "b"), success(3, "c")]);
    let client = Client::builder([&server.url]).timeout(Duration::MAX).build().unwrap();

    assert_eq!(client.propose(&0).unwrap(), 1);
    client.new_id().unwrap();
    let answers: Vec<_> = client.watch(&0).take(2).map(Result::unwrap).collect();
    assert_eq!(answers, [2, 3]);
}

/// With percent-encoding, this tag would exceed the longest possible url.
#[test]
fn an_oversized_entity_tag_ends_a_watch_with_an_error() {
    let server = Server::start([success(1, &"<".repeat(30_000))]);
    let items: Vec<_> = Client::new([&server.url]).unwrap().watch(&0).take(2).collect();
    assert!(matches!(items[..], [Err(Error::Decode(_))]), "{items:?}");
}

#[test]
fn invalid_options_are_refused() {
    assert!(matches!(Client::new([""; 0]), Err(BuildError::NoUrls)));
    let too_long = format!("http://host/{}", "a".repeat(65_500));
    let urls = [
        "",
        "10.0.0.1:80",
        "ftp://host",
        "http://:80",
        "http://a@host",
        "http://host/?a",
        "http://host:80800",
        "http://host:http",
        "http://[]",
        &too_long,
    ];
    for url in urls {
        assert!(matches!(Client::new([url]), Err(BuildError::InvalidUrl(_))), "{url}");
    }
    let builder = || Client::builder([DEAD_URL]);
    for token in ["", "secret\n", "secret read"] {
        assert!(matches!(builder().token(token).build(), Err(BuildError::InvalidToken)));
    }
    for pem in ["ca.pem", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
        let result = builder().root_certificate(pem).build();
        assert!(matches!(result, Err(BuildError::InvalidCertificate(_))));
    }
    assert!(matches!(builder().timeout(Duration::ZERO).build(), Err(BuildError::ZeroTimeout)));
}
