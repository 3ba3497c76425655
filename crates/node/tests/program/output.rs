//! Stdout, the log on stderr, and the metrics.

#[cfg(target_os = "linux")]
use std::fs::File;
use std::io::{self, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use harness::{
    BOUND, BlockedOutput, Finished, Process, Signal, Site, configuration, free_address, wait_until,
};
use rustix::net::sockopt::set_socket_linger;
use serde_json::Value;

use crate::support::RunNode;

#[test]
fn the_idle_timeout_ends_a_server_whose_peers_do_not_come() {
    let site = Site::of(&[1, 2]);
    let arguments = ["--pid=1", "--idle-timeout=0.1", "--linger=0.1"];
    let Finished { code, stdout, .. } = site.node(&arguments).finish();
    assert_eq!(code, Some(1), "{stdout:#?}");
    assert!(stdout.last().unwrap().ends_with(" 0 received, 1 undelivered"), "{stdout:#?}");
}

#[test]
fn a_server_leaves_when_nobody_reads_its_output() {
    let site = Site::of(&[1, 2]);
    let (reader, writer) = UnixStream::pair().unwrap();
    drop(reader);
    let mut unread = Process::spawn(site.node_command(&["--pid=1"]).stdout(OwnedFd::from(writer)));
    let mut other = site.node(&["--pid=2"]);
    let Finished { code, stderr, .. } = unread.finish();
    assert_eq!(code, Some(0));
    assert!(stderr.is_empty(), "{stderr:#?}");
    let Finished { stdout, .. } = other.finish();
    assert!(stdout.iter().any(|line| line == "peer 1 to all: hello there"), "{stdout:#?}");
}

#[test]
fn a_blocked_log_does_not_stop_the_server() {
    let site = Site::of(&[1, 2]);
    let output = BlockedOutput::fill();
    let mut command = site.node_command(&["--pid=1", "--log=text"]);
    let mut blocked = Process::spawn(command.stderr(output.stdio()));
    assert_eq!(site.node(&["--pid=2"]).finish().code, Some(0));
    assert_eq!(blocked.finish().code, Some(0));
}

#[test]
fn a_server_whose_stdout_is_blocked_ends_at_the_first_sigterm() {
    let site = Site::of(&[1]);
    let output = BlockedOutput::fill();
    let mut command = site.node_command(&["--pid=1", "--stay", "--linger=0.1", "--log=text"]);
    let mut blocked = Process::spawn(command.stdout(output.stdio()));
    // The program handles signals before it starts the server, which writes the first line of the
    // log.
    blocked.stderr.until("INFO");
    blocked.signal(Signal::TERM);
    blocked.stderr.until("nothing reads stdout");
    assert_eq!(blocked.finish().code, Some(1));
}

#[test]
#[cfg(target_os = "linux")]
fn too_few_threads_are_an_error() {
    let site = Site::of(&[1]);
    let limit = harness::ThreadLimit::compile();
    limit.assert_clean_failures(site.node_command(&["--pid=1"]), "has ended", 2);
}

/// A server that has started may have acknowledged messages, which a failure would then lose.
#[test]
#[cfg(target_os = "linux")]
fn a_lack_of_threads_is_found_before_the_server_starts() {
    let site = Site::of(&[1]);
    let limit = harness::ThreadLimit::compile();
    let address = free_address().to_string();
    let mut command = site.node_command(&["--pid=1", "--metrics", &address]);
    limit.apply(&mut command);
    for threads in 0.. {
        limit.set(threads);
        let Finished { code, stdout, stderr } = Process::spawn(&mut command).finish();
        if code == Some(0) {
            return assert!(threads > 0, "the limit has no effect");
        }
        assert_eq!(code, Some(2), "with {threads} threads: {stderr:#?}");
        assert!(stdout.is_empty(), "with {threads} threads: {stdout:#?}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_full_disk_is_an_error() {
    let full = || File::options().write(true).open("/dev/full").unwrap();
    let keygen = ["keygen", "--out", "server.key"];
    for arguments in [&["--pid=1"][..], &["--all"], &["--demo"], &keygen] {
        let site = Site::of(&[1]);
        let mut node = Process::spawn(site.node_command(arguments).stdout(full()));
        let Finished { code, stderr, .. } = node.finish();
        assert_eq!(code, Some(1), "{arguments:?}: {stderr:#?}");
        assert_eq!(stderr.len(), 1, "{arguments:?}: {stderr:#?}");
        assert!(stderr[0].starts_with("node: cannot write to stdout: "), "{stderr:#?}");
        assert!(!site.path("server.key").exists(), "its public key was not printed");
    }
}

#[test]
fn the_variable_switches_the_log_on_and_filters_it() {
    let site = Site::of(&[1]);
    let run = |filter: &str| {
        let mut command = site.node_command(&["--pid", "1"]);
        Process::spawn(command.env("RUST_LOG", filter)).finish()
    };
    let Finished { code, stderr, .. } = run("raft_cluster=info");
    assert_eq!(code, Some(0), "{stderr:#?}");
    let is_info = |line: &String| line.contains("INFO server{pid=1 incarnation=");
    // On a busy machine, the server also warns that it was paused.
    let is_warning = |line: &String| line.contains("WARN server{pid=1 incarnation=");
    assert!(stderr.iter().any(is_info), "{stderr:#?}");
    assert!(stderr.iter().all(|line| is_info(line) || is_warning(line)), "{stderr:#?}");
    assert!(stderr.iter().all(|line| !line.contains('\x1b')), "{stderr:#?}");
    for silent in ["", "off", "raft_cluster=error", "another=trace"] {
        assert_eq!(run(silent).stderr, [""; 0], "{silent}");
    }
    for wrong in ["raft_cluster=loud", "raft_cluster=info=debug"] {
        let Finished { code, stdout, stderr } = run(wrong);
        assert_eq!(code, Some(2), "{wrong}");
        assert!(stdout.is_empty(), "{wrong}: {stdout:#?}");
        assert!(stderr[0].starts_with("node: RUST_LOG is not a filter, "), "{stderr:?}");
    }
}

#[test]
fn each_line_of_a_json_log_names_its_server() {
    let site = Site::of(&[1, 2]);
    let Finished { code, stderr, .. } = site.node(&["--all", "--log=json"]).finish();
    assert_eq!(code, Some(0), "{stderr:#?}");
    let lines: Vec<Value> =
        stderr.iter().map(|line| serde_json::from_str(line).expect(line)).collect();
    for pid in 1..=2 {
        assert!(lines.iter().any(|line| line["span"]["pid"] == pid), "{pid}: {lines:#?}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_log_that_cannot_be_written_does_not_stop_the_server() {
    let site = Site::of(&[1, 2]);
    let full = File::options().write(true).open("/dev/full").unwrap();
    let mut command = site.node_command(&["--pid", "1", "--log=text"]);
    let mut server = Process::spawn(command.stderr(full));
    assert_eq!(site.node(&["--pid", "2"]).finish().code, Some(0));
    assert_eq!(server.finish().code, Some(0));
}

#[test]
fn metrics_are_served_with_one_response_per_connection() {
    let address = free_address();
    let site = Site::of(&[1]);
    let mut server = site.server(1, &["--stay", "--metrics", &address.to_string()]);
    let get = |path: &str| {
        let mut connection = TcpStream::connect(address).unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\n\r\n");
        connection.write_all(request.as_bytes()).unwrap();
        let received = io::read_to_string(connection).unwrap();
        assert_eq!(received.matches("HTTP/1.").count(), 1, "{received}");
        received
    };
    let metrics = get("/metrics");
    assert!(metrics.starts_with("HTTP/1.1 200 "), "{metrics}");
    assert!(metrics.contains(r#"raft_cluster_server_info{pid="1","#), "{metrics}");
    assert!(get("/live").starts_with("HTTP/1.1 200 "));
    assert!(get("/other").starts_with("HTTP/1.1 404 "));
    server.signal(Signal::TERM);
    assert_eq!(server.finish().code, Some(0));
}

/// Starts a server that listens on all addresses, and returns its port and its first line.
/// `prepare` gets a port, and returns an argument. Only a successful start proves that the port
/// is free at all addresses.
fn start_on_all_addresses(site: &Site, prepare: impl Fn(u16) -> String) -> (u16, Process, String) {
    let attempt = |_| {
        let port = TcpListener::bind("0.0.0.0:0").unwrap().local_addr().unwrap().port();
        let mut server = site.node(&["--pid=1", "--stay", &prepare(port)]);
        let mut lines = Vec::new();
        wait_until(|| {
            lines = server.stdout.unread();
            !lines.is_empty() || server.exit_status().is_some()
        });
        Some((port, server, lines.into_iter().next()?))
    };
    (0..10).find_map(attempt).expect("the server starts")
}

#[test]
fn a_server_with_a_host_name_says_that_it_listens_on_all_addresses() {
    let site = Site::empty();
    let (port, _server, first_line) = start_on_all_addresses(&site, |port| {
        site.configure(&configuration(&[(1, format!("one.localhost:{port}"))]));
        "--linger=0".to_owned()
    });
    assert_eq!(first_line, format!("server 1 listens on tcp://*:{port}"));
}

#[test]
fn metrics_are_served_on_all_addresses_for_an_asterisk() {
    let site = Site::of(&[1]);
    let (port, _server, _) = start_on_all_addresses(&site, |port| format!("--metrics=*:{port}"));
    let mut connection = TcpStream::connect(("127.0.0.1", port)).unwrap();
    connection.write_all(b"GET /live HTTP/1.0\r\n\r\n").unwrap();
    let response = io::read_to_string(connection).unwrap();
    assert!(response.starts_with("HTTP/1.0 200 "), "{response}");
}

/// A load balancer checks a port in this way. Stderr is blocked, so a report of it would hang.
#[test]
fn metrics_outlast_connections_that_are_reset() {
    let address = free_address();
    let site = Site::of(&[1]);
    let output = BlockedOutput::fill();
    let mut command = site.node_command(&["--pid=1", "--stay", "--metrics", &address.to_string()]);
    let server = Process::spawn(command.stderr(output.stdio()));
    server.stdout.until("listens on");
    for _ in 0..50 {
        let check = TcpStream::connect(address).unwrap();
        set_socket_linger(&check, Some(Duration::ZERO)).unwrap();
    }

    let mut connection = TcpStream::connect(address).unwrap();
    connection.set_read_timeout(Some(BOUND)).unwrap();
    connection.write_all(b"GET /live HTTP/1.0\r\n\r\n").unwrap();
    connection.shutdown(Shutdown::Write).unwrap();
    let response = io::read_to_string(connection).unwrap();
    assert!(response.starts_with("HTTP/1.0 200 "), "{response}");
}
