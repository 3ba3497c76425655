//! Tests the whole program, with real clients.

mod harness;
mod hostile;

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::Instant;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tempfile::tempdir;

use crate::harness::{BOUND, Client, PROGRAM, Server};

#[test]
fn a_pipeline_is_executed_in_order() {
    let directory = tempdir().unwrap();
    let server = Server::start(directory.path(), &[]);
    let mut client = server.connect();
    assert_eq!(client.send("GET a;INCR a;;INCR a;ECHO x;GET a"), "$-1 :1 :2 $1 x $1 2");
    server.connect().send("INCR a");
    assert_eq!(client.send("GET a"), "$1 3");
    let replies = client.send("SET a 1 NX;HELLO 3;SET a 1 NX");
    assert!(replies.starts_with("$-1 %7 ") && replies.ends_with(" _"), "{replies}");
    assert_eq!(client.send("INCR a;QUIT;INCR a"), ":4 +OK");
}

#[test]
fn a_failed_transaction_writes_nothing() {
    let directory = tempdir().unwrap();
    let server = Server::start(directory.path(), &[]);
    let mut client = server.connect();
    client.send("WATCH w");
    server.connect().send("SET w 1");
    assert_eq!(client.send("MULTI;INCR a;EXEC"), "+OK +QUEUED *-1");
    assert_eq!(client.send("MULTI;INCR a;DISCARD"), "+OK +QUEUED +OK");
    let too_much = format!("SET b {};", "x".repeat(60_000)).repeat(150);
    for error in ["LPUSH list 1", "GET", "KEYS *", &too_much] {
        assert!(client.send(&format!("MULTI;INCR a;{error};EXEC")).contains("-EXECABORT"));
    }
    assert_eq!(client.send("WATCH w;MULTI;INCR a;EXEC"), "+OK +OK +QUEUED *1 :1");
}

#[test]
fn replies_and_clients_are_limited() {
    let directory = tempdir().unwrap();
    let server = Server::start(directory.path(), &["--max-clients", "1"]);
    let mut client = server.connect();
    client.send(&format!("SET big {}", "x".repeat(60_000)));
    assert!(client.send(&format!("MGET{}", " big".repeat(300))).contains("reply is too large"));
    assert_eq!(server.connect().receive(), "-ERR max number of clients reached");
}

#[test]
fn a_key_expires_without_further_writes() {
    let directory = tempdir().unwrap();
    let server = Server::start(directory.path(), &[]);
    let mut client = server.connect();
    let begun = Instant::now();
    assert_eq!(client.send("SET a 1 PX 50"), "+OK");
    while client.send("EXISTS a") != ":0" {
        assert!(begun.elapsed() < BOUND, "the key never expires");
    }
}

#[test]
fn sigterm_stops_the_server_and_keeps_its_data() {
    let directory = tempdir().unwrap();
    for expected in [":1", ":2"] {
        let server = Server::start(directory.path(), &[]);
        let mut client = server.connect();
        assert_eq!(client.send("INCR a"), expected);
        kill_process(Pid::from_child(&server.process), Signal::TERM).unwrap();
        assert_eq!(client.receive(), "");
        let exit = server.wait();
        assert_eq!(exit.code, Some(0));
        assert_eq!(exit.errors, "");
    }
}

#[test]
fn the_program_fails_with_the_reason_when_the_replica_stops() {
    let directory = tempdir().unwrap();
    let server = Server::start(directory.path(), &[]);
    let mut client = server.connect();
    let begun = Instant::now();
    assert_eq!(client.send("INCR a"), ":1");
    fs::rename(directory.path().join("data"), directory.path().join("moved")).unwrap();
    let Client(mut stream) = client;
    while stream.get_mut().write_all(b"INCR a\n").is_ok() {
        if stream.skip_until(b'\n').is_err() {
            break;
        }
        assert!(begun.elapsed() < BOUND, "the server never stops");
    }
    let exit = server.wait();
    assert_eq!(exit.code, Some(1));
    assert!(exit.errors.contains("deleted or replaced"), "{}", exit.errors);
}

#[test]
fn the_log_has_the_problem_of_a_server_and_its_cause() {
    let directory = tempdir().unwrap();
    let info = json!({"clients": "127.0.0.1:0", "folder": "data"});
    let url = |pid| format!("ipc://{}/{pid}", directory.path().display());
    let servers = [1, 2].map(|pid| json!({"mypid": pid, "url": url(pid), "info": info}));
    let config = json!({"object": {"total": 2, "Servers": servers}});
    fs::write(directory.path().join("config.json"), config.to_string()).unwrap();
    let mut command = Command::new(PROGRAM);
    command.args(["--pid", "1", "--config", "config.json"]).current_dir(&directory);
    let (output, input) = UnixStream::pair().unwrap();
    input.set_read_timeout(Some(BOUND)).unwrap();
    command.env("RUST_LOG", "raft_replica=warn").stdout(OwnedFd::from(output));
    let _server = Server { process: command.spawn().unwrap(), address: String::new() };
    let mut lines = BufReader::new(input).lines().map(Result::unwrap).skip(1);
    for text in ["no answer from server 2", "server 2 refuses connections"] {
        let line = lines.next().unwrap();
        assert!(line.contains(&format!("WARN replica{{pid=1}}: raft_replica: {text}")), "{line}");
    }
}

#[test]
fn the_demonstration_ends_with_equal_copies() {
    let output = Command::new(PROGRAM).arg("--demo").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(output.stdout.ends_with(b"All copies are equal.\n"), "{output:?}");
}
