//! Servers whose system calls misbehave. This covers the code between the simulation and the
//! operating system.
//!
//! The variable `FAULT_ROUNDS` makes the tests longer.

#![cfg(target_os = "linux")]

use std::time::Duration;
use std::{env, thread};

use harness::{BOUND, with_system_faults};
use raft_cluster::{Asker, Bytes, Envelope, Mailbox, NoAnswer, OnOutage, Stats};
use serde_json::Value;

use crate::log::subscribe;
use crate::support::{
    Call, Cluster, DAY, ONE, THREE, TWO, finish, receive, start, try_shut_down, until_end,
};

/// Faults that no server may even notice. While libzmq sends, it polls at most once per
/// millisecond, so only the delay lets an interruption fall between a header and its body.
const INTERRUPTIONS: &[&str] =
    &["poll:delay:20", "poll:EINTR:30", "send:short:20", "recv:short:20"];

const FLIPS: &[&str] = &["recv:flip:2"];

/// The errors that libzmq survives. It aborts the process on others, such as `ENOMEM`.
const SOCKET_ERRORS: &[&str] = &[
    "send:ECONNRESET:0.1",
    "send:EPIPE:0.1",
    "recv:ECONNRESET:0.1",
    "recv:ETIMEDOUT:0.1",
    "recv:EHOSTUNREACH:0.1",
    "connect:ECONNREFUSED:1",
    "connect:ENETUNREACH:1",
    "accept:ECONNABORTED:5",
    "accept:EMFILE:5",
];

/// The peer timeout under faults that can stall a connection, such as a flipped bit in a length.
/// The sender replaces such a connection within this time.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The sizes of messages, for frames of one part, batches, single messages and fragments.
const SIZES: [usize; 7] = [9, 200, 300, 5_000, 40_000, 140_000, 1_100_000];

#[test]
fn interruptions_go_unnoticed_over_libzmq() {
    with_system_faults(INTERRUPTIONS, || assert_unnoticed(&Cluster::over_tcp(3)));
}

#[test]
fn interruptions_go_unnoticed_over_tls() {
    // Unlike libzmq, TLS sends and receives on threads that get signals.
    let faults = [INTERRUPTIONS, &["send:EINTR:20", "recv:EINTR:20"]].concat();
    with_system_faults(&faults, || assert_unnoticed(&Cluster::over_tcp(3).with_keys()));
}

#[test]
fn flipped_bits_are_rejected_over_libzmq() {
    with_system_faults(FLIPS, || {
        let rejections = assert_repaired(&Cluster::over_tcp(3));
        assert!(rejections.iter().any(|cause| cause.contains("wrong checksum")), "{rejections:?}");
    });
}

#[test]
fn flipped_bits_are_rejected_over_tls() {
    with_system_faults(FLIPS, || {
        let rejections = assert_repaired(&Cluster::over_tcp(3).with_keys());
        assert!(rejections.iter().any(|cause| cause.contains("malformed")), "{rejections:?}");
    });
}

#[test]
#[ignore = "needs many rounds; `.ci/nightly` runs it"]
fn errors_of_sockets_only_cause_delays_over_libzmq() {
    with_system_faults(SOCKET_ERRORS, || drop(run(&Cluster::over_tcp(3), SHORT_TIMEOUT)));
}

#[test]
#[ignore = "needs many rounds; `.ci/nightly` runs it"]
fn errors_of_sockets_only_cause_delays_over_tls() {
    let cluster = || Cluster::over_tcp(3).with_keys();
    with_system_faults(SOCKET_ERRORS, || drop(run(&cluster(), SHORT_TIMEOUT)));
}

/// Checks that all messages arrive, although calls may fail. Returns the causes of the rejections.
fn assert_repaired(cluster: &Cluster) -> Vec<String> {
    let (_guard, log) = subscribe();
    run(cluster, SHORT_TIMEOUT);
    let lines = log.try_iter().map(|line| serde_json::from_slice::<Value>(&line).unwrap());
    let rejections = lines.filter(|line| line["message"] == "rejected");
    rejections.map(|line| line["cause"].to_string()).collect()
}

/// Checks that the faults cause no failed call, no rejection and no new connection. The protocol
/// would repair the last two, and so hide a defect.
fn assert_unnoticed(cluster: &Cluster) {
    let (_guard, log) = subscribe();
    let Outcome { stats, failed_calls } = run(cluster, DAY);
    assert_eq!(failed_calls, []);
    for stats in &stats {
        assert_eq!(stats.rejections.total(), 0, "{stats:?}");
        // Server 3 keeps restarting, so attempts to reach it do fail.
        for peer in stats.peers.iter().filter(|peer| peer.pid != THREE) {
            let failures = peer.connection_failures;
            assert_eq!(failures.unreachable + failures.handshake, 0, "{peer:?}");
        }
    }
    let lines = log.try_iter().map(|line| serde_json::from_slice::<Value>(&line).unwrap());
    let connections = lines.filter(|line| line["message"] == "connected" && line["peer"] != 3);
    assert_eq!(connections.count(), 2 + 2 * rounds());
}

struct Outcome {
    /// The final statistics of all servers that have run.
    stats: Vec<Stats>,
    failed_calls: Vec<NoAnswer>,
}

/// Lets servers 1 and 3 send messages and questions to server 2, and checks that each comes back
/// unchanged, in order and once. Server 3 starts and finishes in every round.
fn run(cluster: &Cluster, peer_timeout: Duration) -> Outcome {
    let start = |pid| {
        let builder = cluster.builder(pid).on_outage(OnOutage::Wait).linger(BOUND / 3);
        start(builder.peer_timeout(peer_timeout))
    };
    let mut outcome = Outcome { stats: Vec::new(), failed_calls: Vec::new() };
    let (two, server_two) = start(TWO);
    let asker = server_two.asker();
    let echo = thread::spawn(move || echo(&two, &asker));
    let (one, server_one) = start(ONE);

    for round in 0..rounds() {
        let ids = (round * SIZES.len()..).take(SIZES.len()).map(|id| id as i64);
        assert_echoed(&one, &Vec::from_iter(ids.clone()));
        for id in ids {
            match Call::start(&server_one, TWO, message(id)).result() {
                Ok(answer) => assert!(answer.msg == message(id), "answer {id} has changed"),
                Err(error) => outcome.failed_calls.push(error),
            }
        }

        let (three, server_three) = start(THREE);
        assert_echoed(&three, &[round as i64]);
        outcome.stats.push(finish(server_three).stats);
    }

    outcome.stats.push(finish(server_one).stats);
    assert_eq!(until_end(&one.inbox).count(), 0, "a message was repeated");
    server_two.drain(BOUND);
    echo.join().unwrap();
    outcome.stats.push(try_shut_down(server_two).unwrap().stats);
    outcome
}

fn rounds() -> usize {
    env::var("FAULT_ROUNDS").map_or(8, |rounds| rounds.parse().unwrap())
}

fn message(id: i64) -> Bytes {
    vec![id as u8; SIZES[id as usize % SIZES.len()]].into()
}

/// Sends each message and question back, until the inbox ends.
fn echo(mailbox: &Mailbox, asker: &Asker) {
    for envelope in &mailbox.inbox {
        let msg = envelope.msg.clone();
        if envelope.is_question() {
            asker.answer(&envelope, msg).unwrap();
        } else {
            mailbox.outbox.send(envelope.reply(msg).with_id(envelope.msg_id)).unwrap();
        }
    }
}

/// Sends these messages to server 2 in one burst, and waits for their echoes.
fn assert_echoed(mailbox: &Mailbox, ids: &[i64]) {
    for &id in ids {
        mailbox.outbox.send(Envelope::to(TWO, message(id)).with_id(id)).unwrap();
    }
    for &id in ids {
        let echo = receive(mailbox);
        assert_eq!(echo.msg_id, id);
        assert!(echo.msg == message(id), "message {id} has changed");
    }
}
