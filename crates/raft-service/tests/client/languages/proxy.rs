//! A proxy that records requests, and replaces some responses after the server sends them.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// Its threads end with the process.
pub struct Proxy {
    pub url: String,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    requests: Vec<String>,
    /// The beginning of a path, and what the next request for it gets before its connection closes.
    replacements: VecDeque<(&'static str, String)>,
}

impl Proxy {
    pub fn start(server_address: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let proxy = Self { url, state: Arc::default() };
        let state = Arc::clone(&proxy.state);
        let server_address = server_address.to_owned();
        thread::spawn(move || {
            for client in listener.incoming() {
                let server_address = server_address.clone();
                let state = Arc::clone(&state);
                // If either side fails, the other side sees a closed connection.
                thread::spawn(move || forward(client?, &server_address, &state));
            }
        });
        proxy
    }

    /// Replaces one response to a request whose path begins like this. Replacements happen in the order of the calls.
    pub fn replace(&self, path: &'static str, response: impl Into<String>) {
        self.state.lock().unwrap().replacements.push_back((path, response.into()));
    }

    /// Returns the requests so far whose path begins like this.
    pub fn requests(&self, path: &str) -> Vec<String> {
        let state = self.state.lock().unwrap();
        state.requests.iter().filter(|request| has_path(request, path)).cloned().collect()
    }
}

fn forward(client: TcpStream, server_address: &str, state: &Mutex<State>) -> io::Result<()> {
    let mut client = BufReader::new(client);
    loop {
        let request = read_message(&mut client)?;
        let replacement = {
            let mut state = state.lock().unwrap();
            state.requests.push(request.clone());
            let is_due =
                state.replacements.front().is_some_and(|(path, _)| has_path(&request, path));
            if is_due { state.replacements.pop_front() } else { None }
        };
        let mut server = TcpStream::connect(server_address)?;
        server.write_all(request.as_bytes())?;
        let response = read_message(&mut BufReader::new(server))?;
        if let Some((_, replacement)) = replacement {
            return client.get_mut().write_all(replacement.as_bytes());
        }
        client.get_mut().write_all(response.as_bytes())?;
    }
}

fn has_path(request: &str, path: &str) -> bool {
    request.starts_with(&format!("POST {path}"))
}

/// Reads a request or a response whose body is not chunked.
fn read_message(from: &mut impl BufRead) -> io::Result<String> {
    let mut message = String::new();
    while !message.ends_with("\r\n\r\n") {
        if from.read_line(&mut message)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let head = message.to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    from.take(length.map_or(0, |length| length.parse().unwrap())).read_to_string(&mut message)?;
    Ok(message)
}
