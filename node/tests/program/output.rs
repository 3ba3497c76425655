//! Stdout, the log on stderr, and the metrics.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
#[cfg(target_os = "linux")]
use std::{fs::File, process::Stdio};

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::support::{Cluster, Finished, Process};

#[test]
fn the_idle_timeout_ends_a_server_whose_peers_do_not_come() {
    let cluster = Cluster::of(&[1, 2]);
    let arguments = ["--pid=1", "--idle-timeout=0.1", "--linger=0.1"];
    let Finished { code, stdout, .. } = cluster.node(&arguments).finish();
    assert_eq!(code, Some(1), "{stdout:#?}");
    assert!(stdout.last().unwrap().ends_with(" 0 received, 1 undelivered"), "{stdout:#?}");
}

#[test]
fn a_server_leaves_when_nobody_reads_its_output() {
    let cluster = Cluster::of(&[1, 2]);
    let (reader, writer) = UnixStream::pair().unwrap();
    drop(reader);
    let unread = Process::spawn(cluster.command(&["--pid=1"]).stdout(OwnedFd::from(writer)));
    let other = cluster.node(&["--pid=2"]);
    let Finished { code, stderr, .. } = unread.finish();
    assert_eq!(code, Some(0));
    assert!(stderr.is_empty(), "{stderr:#?}");
    let Finished { stdout, .. } = other.finish();
    assert!(stdout.iter().any(|line| line == "peer 1 to all: hello there"), "{stdout:#?}");
}

#[test]
#[cfg(target_os = "linux")]
fn a_full_disk_is_an_error() {
    let full = || File::options().write(true).open("/dev/full").unwrap();
    let keygen = ["keygen", "--out", "server.key"];
    for arguments in [&["--pid=1"][..], &["--all"], &["--demo"], &keygen] {
        let cluster = Cluster::of(&[1]);
        let node = Process::spawn(cluster.command(arguments).stdout(full()));
        let Finished { code, stderr, .. } = node.finish();
        assert_eq!(code, Some(1), "{arguments:?}: {stderr:#?}");
        assert_eq!(stderr.len(), 1, "{arguments:?}: {stderr:#?}");
        assert!(stderr[0].starts_with("node: cannot write to stdout: "), "{stderr:#?}");
        assert!(!cluster.path("server.key").exists(), "its public key was not printed");
    }
}

#[test]
fn the_variable_switches_the_log_on_and_filters_it() {
    let cluster = Cluster::of(&[1]);
    let run = |filter: &str| {
        let mut command = cluster.command(&["--pid", "1"]);
        Process::spawn(command.env("RUST_LOG", filter)).finish()
    };
    let Finished { code, stderr, .. } = run("raft_cluster=info");
    assert_eq!(code, Some(0), "{stderr:#?}");
    assert!(
        stderr.iter().all(|line| line.contains("INFO server{pid=1 incarnation=")),
        "{stderr:#?}"
    );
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
    let cluster = Cluster::of(&[1, 2]);
    let Finished { code, stderr, .. } = cluster.node(&["--all", "--log=json"]).finish();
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
    let cluster = Cluster::of(&[1, 2]);
    let full = File::options().write(true).open("/dev/full").unwrap();
    let mut command = cluster.command(&["--pid", "1", "--log=text"]);
    let mut child = command.stdout(Stdio::null()).stderr(full).spawn().unwrap();
    assert_eq!(cluster.node(&["--pid", "2"]).finish().code, Some(0));
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
fn metrics_are_served_while_the_server_runs() {
    // An accepted connection keeps the port bound, so the system gives it to no other test.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let _client = TcpStream::connect(address).unwrap();
    let _accepted = listener.accept().unwrap();
    drop(listener);

    let cluster = Cluster::of(&[1]);
    let server = cluster.server(1, &["--stay", "--metrics", &address.to_string()]);
    let mut connection = TcpStream::connect(address).unwrap();
    connection.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200 OK"), "{response}");
    assert!(response.contains(r#"raft_cluster_server_info{pid="1","#), "{response}");
    server.signal(Signal::SIGTERM);
    assert_eq!(server.finish().code, Some(0));
}
