//! An HTTP/1.1 client for services. It writes plain bytes, so a test can also send partial or
//! malformed requests.

use std::collections::HashMap;
use std::fmt::{self, Debug, Display};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::{BOUND, poll};
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::Value;

/// A request that can be sent many times.
#[derive(Clone)]
pub struct Request {
    line: String,
    headers: HashMap<&'static str, String>,
    body: Vec<u8>,
}

/// A response whose body is not chunked.
pub struct Response {
    /// The status code, such as 200.
    pub status: u16,
    headers: HashMap<String, String>,
    /// The whole body.
    pub body: Vec<u8>,
}

/// A connection whose reads and writes time out after [`BOUND`].
pub struct Connection(BufReader<Box<dyn Stream>>);

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// The root certificates for urls with `https`.
static ROOTS: Mutex<RootCertStore> = Mutex::new(RootCertStore { roots: Vec::new() });

/// Makes all further connections of this process trust the certificate in a PEM file.
pub fn trust(certificate: &Path) {
    let certificate = CertificateDer::from_pem_file(certificate).unwrap();
    ROOTS.lock().unwrap().add(certificate).unwrap();
}

/// Returns a request without a body.
pub fn request(method: &str, path: &str) -> Request {
    let line = format!("{method} {path}");
    Request { line, headers: HashMap::new(), body: Vec::new() }.header("host", "localhost")
}

/// Returns a `GET` request.
pub fn get(path: &str) -> Request {
    request("GET", path)
}

/// Returns a `POST` request that declares its body as JSON.
pub fn post(path: &str, body: impl Into<Vec<u8>>) -> Request {
    let request = Request { body: body.into(), ..request("POST", path) };
    request.header("content-type", "application/json")
}

/// Returns a command without an idempotency key.
pub fn command(body: &Value) -> Request {
    post("/v1/command", body.to_string())
}

/// Returns a query.
pub fn query(body: &Value) -> Request {
    post("/v1/query", body.to_string())
}

/// Returns a query that waits until the entity tag of its answer differs from `unless`.
pub fn watch(body: &Value, unless: &str, seconds: u64) -> Request {
    let digest = unless.trim_matches('"');
    post(&format!("/v1/query?unless={digest}&wait={seconds}"), body.to_string())
}

impl Request {
    /// Adds or replaces a header. Its name must be in lower case.
    pub fn header(mut self, name: &'static str, value: impl Display) -> Self {
        self.headers.insert(name, value.to_string());
        self
    }

    /// Returns the request as it is sent.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut head = format!("{} HTTP/1.1\r\ncontent-length: {}\r\n", self.line, self.body.len());
        for (name, value) in &self.headers {
            head += &format!("{name}: {value}\r\n");
        }
        [head.as_bytes(), b"\r\n", &self.body].concat()
    }

    /// Sends the request on a new connection, and does not wait for the response.
    #[track_caller]
    pub fn begin(&self, url: &str) -> Connection {
        let mut connection = Connection::open(url);
        connection.write(&self.to_bytes()).unwrap();
        connection
    }

    /// Sends the request on a new connection, and waits for the response.
    #[track_caller]
    pub fn send(&self, url: &str) -> Response {
        self.try_send(url).unwrap()
    }

    /// Works like [`send`](Self::send), for a server that may be down.
    pub(crate) fn try_send(&self, url: &str) -> io::Result<Response> {
        let mut connection = Connection::try_open(url, BOUND)?;
        connection.write(&self.to_bytes())?;
        connection.response()
    }
}

impl Response {
    /// Returns the value of a header, or "" if it is missing. The name must be in lower case.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    /// Parses the body.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    /// Returns the value of a series, or 0 if it is missing.
    pub fn metric(&self, series: &str) -> u64 {
        let text = String::from_utf8_lossy(&self.body);
        let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        value.map_or(0, |value| value.parse().unwrap())
    }

    /// Asserts that the status is 200, and parses the body.
    #[track_caller]
    pub fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{}", String::from_utf8_lossy(&self.body));
        self.json()
    }

    /// Returns the status, the code, and for a command whether it was applied, such as "410 expired
    /// unknown".
    #[track_caller]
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

impl Debug for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?} {}", self.status, self.headers, String::from_utf8_lossy(&self.body))
    }
}

impl Connection {
    /// Connects to a url such as `http://127.0.0.1:8080`. For `https`, call [`trust`] first.
    #[track_caller]
    pub fn open(url: &str) -> Self {
        Self::with_write_timeout(url, BOUND)
    }

    /// Works like [`open`](Self::open), for a client that writes until the server stops reading.
    #[track_caller]
    pub fn with_write_timeout(url: &str, timeout: Duration) -> Self {
        Self::try_open(url, timeout).unwrap()
    }

    /// Works like [`with_write_timeout`](Self::with_write_timeout), but does not panic.
    ///
    /// # Errors
    ///
    /// If the server refuses the connection, or closes it during the TLS handshake.
    pub fn try_open(url: &str, write_timeout: Duration) -> io::Result<Self> {
        let (scheme, address) = url.split_once("://").unwrap();
        let mut socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(BOUND))?;
        socket.set_write_timeout(Some(write_timeout))?;
        if scheme == "http" {
            return Ok(Self(BufReader::new(Box::new(socket))));
        }
        let name = ServerName::from(socket.peer_addr()?.ip());
        let mut session = ClientConnection::new(tls_config(), name).unwrap();
        session.complete_io(&mut socket)?;
        Ok(Self(BufReader::new(Box::new(StreamOwned::new(session, socket)))))
    }

    /// Sends any bytes.
    ///
    /// # Errors
    ///
    /// If the server closed the connection.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.get_mut().write_all(bytes)
    }

    /// Reads the next response. Its request must not have been `HEAD`.
    ///
    /// # Errors
    ///
    /// If the connection ends before the response does.
    pub fn response(&mut self) -> io::Result<Response> {
        let mut response = self.response_head()?;
        let length = response.headers.get("content-length");
        response.body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        self.0.read_exact(&mut response.body)?;
        Ok(response)
    }

    /// Reads the status and the headers of the next response, and leaves its body unread.
    ///
    /// # Errors
    ///
    /// If the connection ends before the headers do.
    pub fn response_head(&mut self) -> io::Result<Response> {
        let status = self.line()?.split(' ').nth(1).unwrap().parse().unwrap();
        let mut headers = HashMap::new();
        while let Some((name, value)) = self.line()?.split_once(": ") {
            headers.insert(name.to_ascii_lowercase(), value.to_owned());
        }
        Ok(Response { status, headers, body: Vec::new() })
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

/// Scrapes a server, and returns the value of a series, or 0 if it is missing.
#[track_caller]
pub fn metric(url: &str, series: &str) -> u64 {
    get("/metrics").send(url).metric(series)
}

/// Waits until a server has exactly this many watchers.
#[track_caller]
pub fn await_watchers(url: &str, count: u64) {
    poll("the watchers", || metric(url, "raft_service_watchers"), |watchers| *watchers == count);
}

#[expect(deprecated, reason = "the servers use `ring` too")]
fn tls_config() -> Arc<ClientConfig> {
    let roots = ROOTS.lock().unwrap().clone();
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap();
    Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
}
