//! A server that receives SIGHUP, whose output is blocked, or that cannot start threads.

use std::fs;
use std::io::BufReader;
use std::net::TcpStream;

use harness::{BOUND, BlockedOutput, Process, Signal, Site, poll};

use crate::support::{Client, PROGRAM, connect, start};

/// Starts server 1 with a blocked stdout and stderr, and waits until it applies a write.
fn start_blocked(site: &Site, output: &BlockedOutput) -> Process {
    let mut server = site.server_command(PROGRAM, 1, &[]);
    let process = Process::spawn(server.stdout(output.stdio()).stderr(output.stdio()));
    let config = site.config();
    let address = config.info(config.pids()[0]).unwrap()["clients"].as_str().unwrap();
    let stream = poll("the server", || TcpStream::connect(address), Result::is_ok).unwrap();
    stream.set_read_timeout(Some(BOUND)).unwrap();
    assert_eq!(Client(BufReader::new(stream)).send("INCR a"), ":1");
    process
}

#[test]
fn sighup_does_not_end_a_server_without_passwords() {
    let site = Site::with_clients(1);
    let server = start(&site, &[]);
    server.process.signal(Signal::HUP);
    assert_eq!(connect(&server).send("INCR a"), ":1");
}

#[test]
fn with_a_blocked_output_a_server_serves_and_ends_at_sigterm() {
    let site = Site::with_clients(1);
    let output = BlockedOutput::fill();
    let mut process = start_blocked(&site, &output);
    process.signal(Signal::TERM);
    assert_eq!(process.finish().code, Some(0));
}

#[test]
fn with_a_blocked_output_a_server_exits_after_a_failure() {
    let site = Site::with_clients(1);
    let output = BlockedOutput::fill();
    let mut process = start_blocked(&site, &output);
    fs::remove_dir_all(site.data(1)).unwrap();
    assert_eq!(process.finish().code, Some(1));
}

#[cfg(target_os = "linux")]
mod threads {
    use harness::{Server, ThreadLimit};

    use super::*;

    #[test]
    fn a_server_with_too_few_threads_ends_with_an_error() {
        let site = Site::with_clients(1).with_keys();
        site.set_info("metrics", |_| "127.0.0.1:0".into());
        let server = site.server_command(PROGRAM, 1, &[]);
        ThreadLimit::compile().assert_clean_failures(server, "waits for clients", 1);
    }

    #[test]
    fn without_further_threads_a_server_refuses_new_clients_and_serves_the_others() {
        let site = Site::with_clients(1);
        let limit = ThreadLimit::compile();
        let mut command = site.server_command(PROGRAM, 1, &[]);
        limit.apply(&mut command);
        let server = Server::start(command);
        let mut early = connect(&server);
        assert_eq!(early.send("INCR a"), ":1");

        limit.set(0);
        assert_eq!(connect(&server).receive(), "-ERR max number of clients reached");
        server.process.stdout.until("cannot start a thread for a client");
        assert_eq!(early.send("INCR a"), ":2");
    }
}
