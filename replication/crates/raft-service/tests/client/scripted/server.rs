//! A server that follows a script, in JSON or in MessagePack, whichever the request uses.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use rustls::crypto::ring;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection};
use serde_json::{Value, json};

/// The id that [`new_id`] returns.
pub const ID: &str = "019b7851-5a00-7cc3-98c4-dc0c0c07398f";

/// How the server treats one request. In its text, `{type}` stands for the content type of the
/// request.
#[derive(Clone, Debug)]
pub enum Step {
    /// Responds with 200, this value and these further headers.
    Succeed(Value, String),
    /// Sends this text.
    Send(String),
    /// Sends this text, and closes the connection.
    SendAndClose(String),
    /// Sends this text after the head of the request, and never reads its body.
    SendEarly(String),
    /// Sends the first text, and repeats the second one until the client closes the connection.
    SendForever(&'static str, &'static str),
    /// Waits until the client closes the connection.
    Freeze,
}

/// Its threads end with the process.
pub struct Server {
    pub url: String,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    steps: VecDeque<Step>,
    requests: Vec<Request>,
    /// The connections that the server no longer reads, but keeps open.
    ignored: Vec<TcpStream>,
}

#[derive(Clone, Debug)]
pub struct Request {
    /// In lower case.
    pub head: String,
    pub body: Vec<u8>,
}

impl Server {
    /// Starts a server that takes one step for each request, and then repeats the last step.
    pub fn start(steps: impl IntoIterator<Item = Step>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let state = State { steps: steps.into_iter().collect(), ..State::default() };
        let server = Self { url, state: Arc::new(Mutex::new(state)) };
        let state = Arc::clone(&server.state);
        thread::spawn(move || {
            for stream in listener.incoming() {
                let state = Arc::clone(&state);
                // An error means that the client closed the connection.
                thread::spawn(move || serve(stream?, &state));
            }
        });
        server
    }

    /// Returns the requests so far whose path begins like this.
    pub fn requests(&self, path: &str) -> Vec<Request> {
        let start = format!("post {path}");
        let state = self.state.lock();
        state.requests.iter().filter(|request| request.head.starts_with(&start)).cloned().collect()
    }
}

/// Starts a server with a certificate that no client trusts, and returns its url.
#[expect(deprecated, reason = "the service uses `ring` too")]
pub fn untrusted_url() -> String {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(identity.signing_key.serialize_der()).unwrap();
    let builder = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config =
        Arc::new(builder.with_single_cert(vec![identity.cert.der().clone()], key).unwrap());

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut session = ServerConnection::new(Arc::clone(&config)).unwrap();
            // An error means that the client refused the certificate.
            thread::spawn(move || session.complete_io(&mut stream?));
        }
    });
    url
}

impl State {
    fn next_step(&mut self) -> Step {
        if self.steps.len() > 1 { self.steps.pop_front().unwrap() } else { self.steps[0].clone() }
    }
}

impl Request {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    pub fn value(&self) -> Value {
        if self.is_json() {
            serde_json::from_slice(&self.body).unwrap()
        } else {
            rmp_serde::from_slice(&self.body).unwrap()
        }
    }

    fn is_json(&self) -> bool {
        self.header("content-type") == Some("application/json")
    }

    fn fill_in(&self, text: &str) -> Vec<u8> {
        text.replace("{type}", self.header("content-type").unwrap()).into_bytes()
    }

    fn success(&self, value: &Value, headers: &str) -> Vec<u8> {
        let body = if self.is_json() {
            serde_json::to_vec(value).unwrap()
        } else {
            rmp_serde::to_vec(value).unwrap()
        };
        let head = head(200, &format!("content-type: {{type}}\r\n{headers}"), body.len());
        [self.fill_in(&head), body].concat()
    }
}

fn serve(mut stream: TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let mut reader = BufReader::new(stream.try_clone()?);
    loop {
        let mut request = Request { head: read_head(&mut reader)?, body: Vec::new() };
        let step = state.lock().next_step();
        if !matches!(step, Step::SendEarly(_)) {
            // Like some proxies, this server never sends `100 Continue`.
            let length = request.header("content-length").unwrap().parse().unwrap();
            request.body.resize(length, 0);
            reader.read_exact(&mut request.body)?;
        }
        state.lock().requests.push(request.clone());
        match step {
            Step::Succeed(value, headers) => {
                stream.write_all(&request.success(&value, &headers))?;
            }
            Step::Send(text) => stream.write_all(&request.fill_in(&text))?,
            Step::SendAndClose(text) => return stream.write_all(&request.fill_in(&text)),
            Step::SendEarly(text) => {
                stream.write_all(&request.fill_in(&text))?;
                state.lock().ignored.push(stream);
                return Ok(());
            }
            Step::SendForever(first, repeated) => {
                stream.write_all(&request.fill_in(first))?;
                loop {
                    stream.write_all(repeated.as_bytes())?;
                }
            }
            Step::Freeze => {}
        }
    }
}

fn read_head(reader: &mut impl BufRead) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head.to_lowercase())
}

fn head(status: u16, headers: &str, length: usize) -> String {
    format!("HTTP/1.1 {status} Scripted\r\n{headers}\r\ncontent-length: {length}\r\n\r\n")
}

pub fn response(status: u16, media_type: &str, body: &str) -> String {
    head(status, &format!("content-type: {media_type}"), body.len()) + body
}

pub fn problem(status: u16, code: &str, applied: &str) -> String {
    let body = json!({"code": code, "detail": "scripted", "this_attempt_applied": applied});
    response(status, "application/problem+json", &body.to_string())
}

pub fn new_id() -> Step {
    success(ID)
}

pub fn success(value: impl Into<Value>) -> Step {
    success_with(value, "server: scripted")
}

pub fn success_with(value: impl Into<Value>, headers: &str) -> Step {
    Step::Succeed(value.into(), headers.to_owned())
}
