//! Tests the whole program, with real clients.

mod hostile;
mod support;
#[cfg(target_os = "linux")]
mod threads;

use std::fs;
use std::io::{BufRead, Write};

use harness::{Process, Signal, Site, command, wait_until};
use serde_json::json;
use service_harness::{Server, ServiceSite};

use crate::support::{Client, PROGRAM, connect, refusal, start};

#[test]
fn a_pipeline_is_executed_in_order() {
    let site = Site::with_clients(1);
    let server = start(&site, &[]);
    let mut client = connect(&server);
    assert_eq!(client.send("GET a;INCR a;;INCR a;ECHO x;GET a"), "$-1 :1 :2 $1 x $1 2");
    connect(&server).send("INCR a");
    assert_eq!(client.send("GET a"), "$1 3");
    let replies = client.send("SET a 1 NX;HELLO 3;SET a 1 NX");
    assert!(replies.starts_with("$-1 %7 ") && replies.ends_with(" _"), "{replies}");
    assert_eq!(client.send("INCR a;QUIT;INCR a"), ":4 +OK");
}

#[test]
fn a_failed_transaction_writes_nothing() {
    let site = Site::with_clients(1);
    let server = start(&site, &[]);
    let mut client = connect(&server);
    client.send("WATCH w");
    connect(&server).send("SET w 1");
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
    let site = Site::with_clients(1);
    let server = start(&site, &["--max-clients", "1"]);
    let mut client = connect(&server);
    client.send(&format!("SET big {}", "x".repeat(60_000)));
    assert!(client.send(&format!("MGET{}", " big".repeat(300))).contains("reply is too large"));
    assert_eq!(connect(&server).receive(), "-ERR max number of clients reached");
}

#[test]
fn a_key_expires_without_further_writes() {
    let site = Site::with_clients(1);
    let server = start(&site, &[]);
    let mut client = connect(&server);
    assert_eq!(client.send("SET a 1 PX 50"), "+OK");
    wait_until(|| client.send("EXISTS a") == ":0");
}

#[test]
fn sigterm_stops_the_server_and_keeps_its_data() {
    let site = Site::with_clients(1);
    for expected in [":1", ":2"] {
        let mut server = start(&site, &[]);
        let mut client = connect(&server);
        assert_eq!(client.send("INCR a"), expected);
        server.process.signal(Signal::TERM);
        assert_eq!(client.receive(), "");
        let exit = server.process.finish();
        assert_eq!(exit.code, Some(0));
        assert!(exit.stderr.is_empty(), "{exit:#?}");
    }
}

#[test]
fn the_program_fails_with_the_reason_when_the_replica_stops() {
    let site = Site::with_clients(1);
    let mut server = start(&site, &[]);
    let mut client = connect(&server);
    assert_eq!(client.send("INCR a"), ":1");
    fs::rename(site.data(1), site.path("moved")).unwrap();
    let Client(mut stream) = client;
    wait_until(|| {
        stream.get_mut().write_all(b"INCR a\n").is_err() || stream.skip_until(b'\n').is_err()
    });
    let exit = server.process.finish();
    assert_eq!(exit.code, Some(1));
    assert!(exit.stderr.concat().contains("deleted or replaced"), "{exit:#?}");
}

#[test]
fn the_log_has_the_problem_of_a_server_and_its_cause() {
    let site = Site::with_clients(2);
    let mut command = site.server_command(PROGRAM, 1, &[]);
    command.env("RUST_LOG", "raft_kv=info,raft_replica=warn");
    let server = Server::start(command);
    for text in ["no answer from server 2", "server 2 refuses connections"] {
        let line = &server.process.stdout.until("")[0];
        assert!(line.contains(&format!("WARN replica{{pid=1}}: raft_replica: {text}")), "{line}");
    }
}

#[test]
fn check_files_finds_a_refused_password_beside_a_running_server() {
    let site = Site::with_clients(1);
    site.write("password", "the-password-of-monday");
    let _server = start(&site, &["--password-file", "password"]);
    let check = ["--password-file", "password", "--check-files"];
    assert!(site.server_command(PROGRAM, 1, &check).status().unwrap().success());

    site.write("password", "short");
    let error = refusal(&site, &check);
    assert!(error.contains("fewer than 16 characters"), "{error}");
}

#[test]
fn a_server_accepts_a_leader_priority_and_refuses_a_misspelt_field() {
    let site = Site::with_clients(1);
    site.set_info("leader_priority", |_| json!(7));
    start(&site, &[]);

    site.set_info("leader_priorty", |_| json!(7));
    let error = refusal(&site, &[]);
    assert!(error.contains("unknown field `leader_priorty`"), "{error}");
}

#[test]
fn the_demonstration_ends_with_equal_copies() {
    let demo = Process::spawn(command(PROGRAM).arg("--demo")).finish();
    assert_eq!(demo.code, Some(0), "{demo:#?}");
    assert_eq!(demo.stdout.last().unwrap(), "All copies are equal.");
}
