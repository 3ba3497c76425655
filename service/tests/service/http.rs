//! A client that can also misbehave, since it writes plain bytes.

use std::collections::HashMap;
use std::fmt::Display;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use rustls::crypto::ring;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::Value;

use crate::BOUND;

#[derive(Clone)]
pub struct Request {
    line: String,
    headers: HashMap<&'static str, String>,
    body: Vec<u8>,
}

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    headers: HashMap<String, String>,
    pub body: Vec<u8>,
}

pub struct Connection(BufReader<Box<dyn Stream>>);

trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

/// The settings for urls with `https`.
static TLS: OnceLock<Arc<ClientConfig>> = OnceLock::new();

/// Makes all connections trust this certificate.
#[expect(deprecated, reason = "the server uses `ring` too")]
pub fn trust(certificate: &Path) {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(certificate).unwrap()).unwrap();
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    TLS.set(Arc::new(builder.with_root_certificates(roots).with_no_client_auth())).unwrap();
}

pub fn get(path: &str) -> Request {
    let request =
        Request { line: format!("GET {path}"), headers: HashMap::new(), body: Vec::new() };
    request.header("host", "localhost")
}

pub fn post(path: &str, body: impl Into<Vec<u8>>) -> Request {
    let request = Request { line: format!("POST {path}"), body: body.into(), ..get(path) };
    request.header("content-type", "application/json")
}

pub fn command(body: &Value) -> Request {
    post("/v1/command", body.to_string())
}

pub fn query(body: &Value) -> Request {
    post("/v1/query", body.to_string())
}

pub fn watch(body: &Value, unless: &str, seconds: u64) -> Request {
    let digest = unless.trim_matches('"');
    post(&format!("/v1/query?unless={digest}&wait={seconds}"), body.to_string())
}

impl Request {
    pub fn header(mut self, name: &'static str, value: impl Display) -> Self {
        self.headers.insert(name, value.to_string());
        self
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut head = format!("{} HTTP/1.1\r\ncontent-length: {}\r\n", self.line, self.body.len());
        for (name, value) in &self.headers {
            head += &format!("{name}: {value}\r\n");
        }
        [head.as_bytes(), b"\r\n", &self.body].concat()
    }

    /// Sends the request on a new connection, and does not wait for the response.
    pub fn begin(&self, url: &str) -> Connection {
        let mut connection = Connection::open(url);
        connection.write(&self.to_bytes()).unwrap();
        connection
    }

    pub fn send(&self, url: &str) -> Response {
        self.begin(url).response().unwrap()
    }
}

impl Response {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    /// Returns the value of a series, or 0 if it is missing.
    pub fn metric(&self, series: &str) -> u64 {
        let text = String::from_utf8_lossy(&self.body);
        let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        value.map_or(0, |value| value.parse().unwrap())
    }

    #[track_caller]
    pub fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{}", String::from_utf8_lossy(&self.body));
        self.json()
    }

    /// Returns the status, the code, and for a command whether it was applied, such as "410 expired unknown".
    pub fn problem(&self) -> String {
        assert_eq!(self.header("content-type"), "application/problem+json", "{self:?}");
        let details = self.json();
        assert_eq!(details["status"], self.status);
        let code = details["code"].as_str().unwrap();
        match details["this_attempt_applied"].as_str() {
            Some(applied) => format!("{} {code} {applied}", self.status),
            None => format!("{} {code}", self.status),
        }
    }
}

impl Connection {
    pub fn open(url: &str) -> Self {
        let (scheme, address) = url.split_once("://").unwrap();
        let mut socket = TcpStream::connect(address).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(BOUND)).unwrap();
        socket.set_write_timeout(Some(BOUND)).unwrap();
        if scheme == "http" {
            return Self(BufReader::new(Box::new(socket)));
        }
        let config = Arc::clone(TLS.get().unwrap());
        let mut session = ClientConnection::new(config, "127.0.0.1".try_into().unwrap()).unwrap();
        session.complete_io(&mut socket).unwrap();
        Self(BufReader::new(Box::new(StreamOwned::new(session, socket))))
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.get_mut().write_all(bytes)
    }

    pub fn response(&mut self) -> io::Result<Response> {
        let status = self.line()?.split(' ').nth(1).unwrap().parse().unwrap();
        let mut headers = HashMap::new();
        while let Some((name, value)) = self.line()?.split_once(": ") {
            headers.insert(name.to_owned(), value.to_owned());
        }
        let length = headers.get("content-length").map_or(0, |length| length.parse().unwrap());
        let mut body = vec![0; length];
        self.0.read_exact(&mut body)?;
        Ok(Response { status, headers, body })
    }

    fn line(&mut self) -> io::Result<String> {
        let line = (&mut self.0).lines().next();
        line.unwrap_or(Err(io::ErrorKind::UnexpectedEof.into()))
    }

    /// Blocks until the server closes or resets the connection.
    pub fn await_end(&mut self) {
        if let Err(error) = io::copy(&mut self.0, &mut io::sink()) {
            assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
        }
    }
}

pub fn metric(url: &str, series: &str) -> u64 {
    get("/metrics").send(url).metric(series)
}

/// Repeats a request of its own until a condition holds.
#[track_caller]
pub fn await_condition(mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < BOUND, "the condition never holds");
    }
}

#[track_caller]
pub fn await_watchers(url: &str, count: usize) {
    await_condition(|| metric(url, "raft_service_watchers") == count as u64);
}
