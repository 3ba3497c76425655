//! **Bounded shutdown.** `shutdown` waits for acknowledgements only for the linger time.
//!
//! The simulation checks the times. Here, a linger time of a day shows that a server does not wait
//! at all.

use std::assert_matches;
use std::time::Duration;

use raft_cluster::{Envelope, Event, Loss};

use crate::support::{Cluster, DAY, ONE, TWO, await_event, shut_down, start, try_shut_down};

const SHORT: Duration = Duration::from_millis(10);

#[test]
fn shutdown_reports_messages_to_a_peer_that_never_started() {
    let cluster = Cluster::new(2);
    let (one, server_one) = start(cluster.builder(ONE).linger(SHORT));
    for id in 0..100 {
        one.outbox.send(Envelope::broadcast("hello").with_id(id)).unwrap();
    }
    // The outbox still exists: the shutdown closes it.
    let report = try_shut_down(server_one).unwrap_err().report;
    assert!(one.outbox.send(Envelope::broadcast("too late")).is_err());
    let [peer] = &report.peers[..] else { panic!("{report:?}") };
    assert!(peer.undelivered().map(|envelope| envelope.msg_id).eq(0..100));
    assert_matches!(report.losses[..], [Loss::Unacknowledged { peer: TWO, count: 100, .. }]);
}

#[test]
fn a_stopped_peer_does_not_delay_a_shutdown() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (_two, server_two)] =
        cluster.start_all_with(|builder| builder.linger(DAY));
    shut_down(server_two);
    one.outbox.send(Envelope::to(TWO, "for your next process")).unwrap();
    let report = try_shut_down(server_one).unwrap_err().report;
    assert_eq!(report.peers[0].undelivered().count(), 1);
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
    let report = try_shut_down(server_one).unwrap_err().report;
    assert_eq!(report.peers[0].undelivered().count(), 1);
}
