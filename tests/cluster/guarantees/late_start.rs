//! **Late start.** A server that starts late gets earlier messages, up to 8 MiB.

use std::time::Duration;

use raft_cluster::{Envelope, Event, ReturnReason};

use crate::support::{
    Cluster, ONE, TWO, await_event, await_returned, await_stats, finish, receive, start,
};

#[test]
fn a_late_server_receives_earlier_messages() {
    const MESSAGES: i64 = 1_000;
    let cluster = Cluster::new(2);
    let (one, server_one) = cluster.start(ONE);
    for id in 0..MESSAGES {
        // Some messages are so large that each gets a frame of its own.
        let size = if id % 100 == 0 { 300_000 } else { 10 };
        one.outbox.send(Envelope::broadcast(vec![id as u8; size]).with_id(id)).unwrap();
    }
    let (two, server_two) = cluster.start(TWO);
    for id in 0..MESSAGES {
        let envelope = receive(&two);
        assert_eq!(envelope.msg_id, id);
        assert!(envelope.msg.iter().all(|byte| *byte == id as u8));
    }
    drop(one);
    drop(two);
    finish(server_one);
    finish(server_two);
}

#[test]
fn exactly_eight_mebibytes_wait_for_an_absent_peer() {
    let cluster = Cluster::new(2);
    let (one, server_one) = start(cluster.builder(ONE).peer_timeout(Duration::from_secs(1)));
    for id in 0..9 {
        one.outbox.send(Envelope::to(TWO, vec![7; 1 << 20]).with_id(id)).unwrap();
    }
    assert_eq!(await_returned(&server_one), (TWO, 8, ReturnReason::PeerDown));
    await_stats(&server_one, TWO, |peer| peer.queued == 8);

    let (two, server_two) = cluster.start(TWO);
    for id in 0..8 {
        assert_eq!(receive(&two).msg_id, id);
    }
    await_event(&server_two, |event| matches!(event, Event::Missed { count: 1, .. }));
}
