//! Tests which causes a diagnosis suggests, depending on the url and on whether the peer is heard.

use rustix::io::Errno;

use super::*;
use crate::stats::ConnectionFailure::{Handshake, Refused, Unanswered, Unreachable};
use crate::tests::fixtures::{PEER, at};

const TCP: &str = "tcp://db-2:4001";
const UNIX: &str = "ipc:///run/db-2";

const HEARD: &[PeerCondition] =
    &[PeerCondition::OneWay, PeerCondition::Restarted, PeerCondition::NewlyUp];
const SILENT: &[PeerCondition] = &[PeerCondition::NeverAnswered, PeerCondition::Down];

/// Records `attempt` as the result of connecting to `url`, and asserts that the text of the
/// diagnosis ends with `end` in each of the `conditions`.
#[track_caller]
fn check(
    url: &str,
    conditions: &[PeerCondition],
    attempt: Result<(), ConnectionFailure>,
    end: &str,
) {
    let mut observations = Observations::new();
    observations.set_url(&Endpoint::parse(url));
    observations.handle_connect_outcome(attempt, None, at(1));
    for condition in conditions {
        let text = observations.diagnose(PEER, *condition, None, at(1)).to_string();
        assert!(text.ends_with(end), "{text:?} does not end with {end:?}");
    }
}

#[test]
fn an_unfinished_first_attempt_suggests_a_slow_name_server_only_for_a_host_name() {
    let diagnose = |url: &Endpoint| {
        let mut observations = Observations::new();
        observations.set_url(url);
        observations.diagnose(PEER, PeerCondition::NeverAnswered, None, at(5_000)).to_string()
    };
    assert!(
        diagnose(&Endpoint::parse(TCP))
            .ends_with("has not ended yet, so a name server (DNS) may be slow")
    );
    for url in ["tcp://10.0.0.2:4001", "tcp://[fe80::2%eth0]:4001", UNIX] {
        assert!(diagnose(&Endpoint::parse(url)).ends_with("has not ended yet"), "{url}");
    }
}

#[test]
fn a_failed_handshake_suggests_a_proxy_and_over_tcp_a_public_address() {
    let text = "the handshake fails, perhaps because only one of the two servers has keys, or \
                another program listens there, such as a proxy whose server is down or listens \
                only on loopback";
    check(UNIX, SILENT, Err(Handshake), text);
    let text = format!(
        "{text}. A peer with neither keys nor the field `listen` may also refuse connections from \
         a public address"
    );
    check(TCP, SILENT, Err(Handshake), &text);
    check(TCP, HEARD, Err(Handshake), &text);
}

#[test]
fn a_timeout_suggests_a_machine_that_is_off_unless_the_peer_is_heard() {
    let silent = "attempts to connect time out, so it may be suspended or switched off, a firewall \
                  may drop them, or another program may listen there";
    check(TCP, SILENT, Err(Unanswered), silent);
    let heard = "attempts to connect time out, so a firewall may drop them, or the url may lead to \
                 another program or machine";
    check(TCP, HEARD, Err(Unanswered), heard);
}

#[test]
fn a_timeout_at_a_unix_socket_suggests_neither_a_machine_nor_a_firewall() {
    let silent = "time out, so it may be suspended, or another program may listen there";
    check(UNIX, SILENT, Err(Unanswered), silent);
    check(UNIX, HEARD, Err(Unanswered), "time out, so another program may listen there");
}

/// Returns the `ConnectionFailure` for `errno`, and the text with which a diagnosis describes it.
fn os_failure(errno: Errno) -> (ConnectionFailure, String) {
    let failure = Unreachable { errno: Some(errno.raw_os_error()) };
    (failure, format!("connecting fails with: {errno}"))
}

#[test]
fn no_route_to_host_suggests_a_machine_that_is_off_unless_the_peer_is_heard() {
    let (failure, fact) = os_failure(Errno::HOSTUNREACH);
    let silent = format!("{fact}, so its machine may be off, or a firewall may reject connections");
    check(TCP, SILENT, Err(failure), &silent);
    let heard = format!("{fact}, so a firewall may reject connections, or the url may be wrong");
    check(TCP, HEARD, Err(failure), &heard);
    check(UNIX, SILENT, Err(failure), &fact);
}

#[test]
fn another_error_of_the_operating_system_suggests_nothing() {
    let (failure, fact) = os_failure(Errno::MFILE);
    check(TCP, SILENT, Err(failure), &fact);
}

#[test]
fn a_refusal_suggests_a_firewall_only_over_tcp() {
    let silent = "connections are refused, so nothing listens there";
    check(UNIX, SILENT, Err(Refused), silent);
    check(TCP, SILENT, Err(Refused), &format!("{silent}, or a firewall rejects them"));

    let other_path = "it runs, but connections are refused, so it may listen at another path";
    check(UNIX, HEARD, Err(Refused), other_path);
    let other_port = "it runs, but connections are refused, so it listens on another port or \
                      address, such as 127.0.0.1, or a firewall rejects them";
    check(TCP, HEARD, Err(Refused), other_port);
}

#[test]
fn silence_despite_a_connection_suggests_the_network_only_over_tcp() {
    check(TCP, &[PeerCondition::NeverAnswered], Ok(()), "or a firewall may block the way back");
    check(UNIX, &[PeerCondition::NeverAnswered], Ok(()), "or may have the wrong url for it");
    check(TCP, &[PeerCondition::OneWay], Ok(()), "or the network may lose large packets (MTU)");
    check(UNIX, &[PeerCondition::OneWay], Ok(()), "so another server may listen there");
}
