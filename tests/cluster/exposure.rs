//! Without TLS, a server accepts connections from public addresses only if it is told where to
//! listen. All connections here use loopback, and an injected fault gives them a public source.

#![cfg(target_os = "linux")]

use std::io::Read;
use std::net::TcpStream;

use harness::{BOUND, poll, with_system_faults};
use raft_cluster::{Builder, Envelope, Mailbox, Rejection, Server, ServerEntry};

use crate::log::subscribe;
use crate::support::{
    Cluster, ONE, TWO, await_rejection, builder, config, receive, start, start_at_free_port,
};

const PUBLIC_SOURCE: &str = "accept:public:100";
const NO_IPV6: &str = "socket:EAFNOSUPPORT:100";

/// Starts server 1, which finds server 2 at this port.
fn start_peer(cluster: &Cluster, port: u16) -> (Mailbox, Server) {
    let config = cluster.moved(TWO, &format!("127.0.0.1:{port}"));
    start(cluster.builder_with(&config, ONE))
}

/// Returns whether the server at this port begins a handshake, instead of closing the connection.
fn greets(port: u16) -> bool {
    let mut connection = TcpStream::connect(("127.0.0.1", port)).unwrap();
    connection.set_read_timeout(Some(BOUND)).unwrap();
    connection.read(&mut [0]).unwrap() > 0
}

fn check_delivery(cluster: &Cluster) {
    let (port, (two, server_two)) = start_at_free_port(cluster, TWO, "db-2").unwrap();
    let (one, _server_one) = start_peer(cluster, port);
    one.outbox.send(Envelope::to(TWO, "hello")).unwrap();
    assert_eq!(receive(&two).msg, "hello");
    assert_eq!(server_two.stats().rejections.public_address, 0);
}

fn check_refusals() {
    let (_guard, log) = subscribe();
    let (port, (_two, server)) = start_at_free_port(&Cluster::new(2), TWO, "db-2").unwrap();
    for _ in 0..3 {
        assert!(!greets(port));
    }
    await_rejection(&server, Rejection::PublicAddress);
    poll("three refusals", || server.stats().rejections, |counts| counts.public_address == 3);

    let lines = log.try_iter().map(|line| String::from_utf8(line).unwrap());
    let advice: Vec<_> = lines.filter(|line| line.contains("*:PORT")).collect();
    assert_eq!(advice.len(), 1, "{advice:#?}");
}

#[test]
fn a_public_address_is_refused_and_reported_with_advice_once() {
    with_system_faults(&[PUBLIC_SOURCE], check_refusals);
}

#[test]
fn a_public_address_is_refused_on_a_machine_without_ipv6() {
    with_system_faults(&[PUBLIC_SOURCE, NO_IPV6], check_refusals);
}

#[test]
fn a_private_address_is_admitted_on_a_machine_without_ipv6() {
    with_system_faults(&[NO_IPV6], || check_delivery(&Cluster::new(2)));
}

#[test]
fn a_failure_to_accept_is_not_blamed_on_a_public_address() {
    with_system_faults(&["accept:EMFILE:95"], || check_delivery(&Cluster::new(2)));
}

#[test]
fn the_diagnosis_of_a_refused_peer_names_its_public_address() {
    with_system_faults(&[PUBLIC_SOURCE], || {
        let cluster = Cluster::new(2);
        let (port, _two) = start_at_free_port(&cluster, TWO, "db-2").unwrap();
        let (_one, server) = start_peer(&cluster, port);
        let diagnose = || server.diagnose(TWO).map(|diagnosis| diagnosis.to_string());
        poll("the cause", diagnose, |text| text.as_ref().is_some_and(|it| it.contains("public")));
    });
}

#[test]
fn keys_admit_a_public_address() {
    with_system_faults(&[PUBLIC_SOURCE], || check_delivery(&Cluster::new(2).with_keys()));
}

#[test]
fn the_field_or_the_option_listen_admits_a_public_address() {
    with_system_faults(&[PUBLIC_SOURCE], || {
        let (port, refusing) = start_at_free_port(&Cluster::new(1), ONE, "db-1").unwrap();
        assert!(!greets(port));
        drop(refusing);

        let is_open = |builder: Builder| {
            let _running = start(builder);
            greets(port)
        };
        let entry = ServerEntry::new(ONE, format!("db-1:{port}"));
        let all = format!("*:{port}");
        assert!(is_open(builder(&config([entry.clone()]), ONE).listen(&all)));
        assert!(is_open(builder(&config([entry.listen(all)]), ONE)));
    });
}
