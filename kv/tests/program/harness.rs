//! Starts the program, and talks to it as a client.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::json;

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_raft-kv");
pub const BOUND: Duration = Duration::from_secs(60);

/// The only server of a cluster.
pub struct Server {
    pub process: Child,
    /// Is empty if the server has not started.
    pub address: String,
}

/// How a server has ended.
pub struct Exit {
    pub code: Option<i32>,
    pub errors: String,
}

impl Server {
    pub fn start(directory: &Path, options: &[&str]) -> Self {
        Self::start_at(directory, "127.0.0.1:0", options)
    }

    pub fn start_at(directory: &Path, address: &str, options: &[&str]) -> Self {
        let info = json!({"clients": address, "folder": directory.join("data")});
        let url = format!("ipc://{}/socket", directory.display());
        let servers = [json!({"mypid": 1, "url": url, "info": info})];
        let config = json!({"object": {"total": 1, "Servers": servers}});
        let file = directory.join("config.json");
        fs::write(&file, config.to_string()).unwrap();

        let mut command = Command::new(PROGRAM);
        command.args(["--pid", "1", "--config"]).arg(file).args(options);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().unwrap();

        let mut output = BufReader::new(process.stdout.take().unwrap());
        let mut line = String::new();
        output.read_line(&mut line).unwrap();
        let address = line.split_whitespace().last().unwrap_or_default().to_owned();
        Self { process, address }
    }

    pub fn connect(&self) -> Client {
        let stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(BOUND)).unwrap();
        Client(BufReader::new(stream))
    }

    pub fn wait(mut self) -> Exit {
        let errors = io::read_to_string(self.process.stderr.take().unwrap()).unwrap();
        let code = self.process.wait().unwrap().code();
        Exit { code, errors }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

pub struct Client(pub BufReader<TcpStream>);

impl Client {
    /// Sends requests that are separated by semicolons, as one pipeline. Returns all replies in one line.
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
