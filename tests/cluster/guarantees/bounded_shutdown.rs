//! **Bounded shutdown.** A server waits for acknowledgements only for its linger time.
//!
//! The simulation checks the times. Here, a linger time of a day shows that a server does not wait
//! at all.

use std::thread;
use std::time::Duration;

use raft_cluster::{Envelope, Event, ShutdownCause};

use crate::support::{
    Cluster, DAY, ONE, TWO, await_event, await_stats, join, shut_down, start, until_end,
};

const SHORT: Duration = Duration::from_millis(10);

#[test]
fn shutdown_reports_messages_to_a_peer_that_never_started() {
    let cluster = Cluster::new(2);
    let (one, server_one) = start(cluster.builder(ONE).linger(SHORT));
    for id in 0..100 {
        one.outbox.send(Envelope::broadcast("hello").with_id(id)).unwrap();
    }
    // The outbox still exists: the shutdown closes it.
    let report = shut_down(server_one);
    assert!(one.outbox.send(Envelope::broadcast("too late")).is_err());
    let [peer] = &report.peers[..] else { panic!("{report:?}") };
    assert!(peer.undelivered.iter().map(|envelope| envelope.msg_id).eq(0..100));
    assert!(!report.all_acknowledged());
}

#[test]
fn a_stopped_peer_does_not_delay_a_shutdown() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (_two, server_two)] =
        cluster.start_all_with(|builder| builder.linger(DAY));
    shut_down(server_two);
    one.outbox.send(Envelope::to(TWO, "for your next process")).unwrap();
    assert_eq!(shut_down(server_one).peers[0].undelivered.len(), 1);
}

#[test]
fn a_running_peer_without_an_inbox_delays_neither_the_goodbye_nor_the_shutdown() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, server_two)] =
        cluster.start_all_with(|builder| builder.linger(DAY));
    drop(two.inbox);
    one.outbox.send(Envelope::to(TWO, "for your next process")).unwrap();
    drop(one.outbox);
    await_event(&server_two, |event| matches!(event, Event::Left { peer: ONE, .. }));
    assert_eq!(shut_down(server_one).peers[0].undelivered.len(), 1);
}

#[test]
fn join_ends_although_the_inbox_is_full() {
    let cluster = Cluster::new(2);
    let (one, server_one) = start(cluster.builder(ONE).inbox_capacity(4).linger(SHORT));
    let (two, server_two) = cluster.start(TWO);
    for id in 0..100 {
        two.outbox.send(Envelope::to(ONE, "unread").with_id(id)).unwrap();
    }
    harness::wait_until(|| one.inbox.is_full());
    drop(one.outbox);
    assert_eq!(join(server_one).ended, ShutdownCause::Unread);

    assert!(until_end(&one.inbox).map(|envelope| envelope.msg_id).eq(0..4));
    await_stats(&server_two, ONE, |peer| peer.acknowledged == 4);
}

#[test]
fn join_waits_for_another_thread_that_reads_the_inbox() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, _server_two)] =
        cluster.start_all_with(|builder| builder.inbox_capacity(4).linger(DAY));
    for id in 0..1_000 {
        two.outbox.send(Envelope::to(ONE, "read later").with_id(id)).unwrap();
    }
    drop(one.outbox);
    drop(two.outbox);
    let joined = thread::spawn(move || join(server_one));
    assert!(until_end(&one.inbox).map(|envelope| envelope.msg_id).eq(0..1_000));
    assert_eq!(joined.join().unwrap().ended, ShutdownCause::PeersLeft);
}
