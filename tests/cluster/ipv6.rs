//! Both transports connect and listen over IPv6.

use std::io::{self, Write};
use std::net::TcpListener;

use raft_cluster::Envelope;

use crate::support::{Cluster, ONE, TWO, finish, receive, start, start_at_free_port};

#[test]
fn a_server_is_reached_at_its_ipv6_address() {
    if has_ipv6() {
        check_delivery("[::1]", "[::1]");
    }
}

/// The name does not exist, which shows that the server does not look it up.
#[test]
fn a_server_with_a_host_name_is_reached_over_ipv4_and_ipv6() {
    if has_ipv6() {
        check_delivery("two.invalid", "127.0.0.1");
        check_delivery("two.invalid", "[::1]");
    }
}

fn has_ipv6() -> bool {
    let Err(error) = TcpListener::bind("[::1]:0") else { return true };
    // Unlike `eprintln!`, this bypasses the capture, which hides the output of a test that passes.
    let notice = format!("SKIPPED: a test of IPv6 needs the address ::1: {error}\n");
    io::stderr().write_all(notice.as_bytes()).unwrap();
    false
}

/// Sends a message to server 2, which lists itself at `own_host`, by connecting to `dialed_host`.
fn check_delivery(own_host: &str, dialed_host: &str) {
    for cluster in Cluster::with_each_transport(2) {
        let (port, (two, _server_two)) = start_at_free_port(&cluster, TWO, own_host).unwrap();
        let config = cluster.moved(TWO, &format!("{dialed_host}:{port}"));
        let (one, server_one) = start(cluster.builder_with(&config, ONE));
        one.outbox.send(Envelope::to(TWO, "hello")).unwrap();
        assert_eq!(receive(&two).msg, "hello");
        finish(server_one);
    }
}
