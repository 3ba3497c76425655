//! Starts the program, and talks to it as a client.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use harness::{BOUND, Finished, Process, Site};
use service_harness::{Server, ServiceSite};

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_raft-kv");

/// Starts server 1, and waits until it listens.
#[track_caller]
pub fn start(site: &Site, options: &[&str]) -> Server {
    Server::start(site.server_command(PROGRAM, 1, options))
}

/// Asserts that server 1 refuses to start, and returns its error.
#[track_caller]
pub fn refusal(site: &Site, options: &[&str]) -> String {
    let mut process = Process::spawn(&mut site.server_command(PROGRAM, 1, options));
    let Finished { code, stdout, stderr } = process.finish();
    assert_eq!(code, Some(1), "{stderr:#?}");
    assert!(stdout.is_empty(), "{stdout:#?}");
    stderr.join(
        "
",
    )
}

pub fn connect(server: &Server) -> Client {
    let stream = TcpStream::connect(&server.url).unwrap();
    stream.set_read_timeout(Some(BOUND)).unwrap();
    Client(BufReader::new(stream))
}

pub struct Client(pub BufReader<TcpStream>);

impl Client {
    /// Sends requests that are separated by semicolons, as one pipeline. Returns all replies in one
    /// line.
    pub fn send(&mut self, requests: &str) -> String {
        self.write(&format!("{requests};PING;"));
        self.receive()
    }

    /// Sends one line, and returns the first line of the reply.
    pub fn first_line(&mut self, request: &str) -> String {
        self.write(&format!("{request};"));
        (&mut self.0).lines().next().unwrap().unwrap()
    }

    /// Sends requests that each end with a semicolon.
    pub fn write(&mut self, requests: &str) {
        let pipeline = requests.replace(';', "\r\n");
        self.0.get_mut().write_all(pipeline.as_bytes()).unwrap();
    }

    pub fn receive(&mut self) -> String {
        let lines = (&mut self.0).lines().map(Result::unwrap);
        lines.take_while(|line| line != "+PONG").collect::<Vec<_>>().join(" ")
    }
}
