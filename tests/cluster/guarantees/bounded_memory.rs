//! **Bounded memory.** A dead or slow peer takes a bounded amount of memory.

use std::thread;

use harness::within_bound;
use raft_cluster::crossbeam_channel::TrySendError;
use raft_cluster::{Bytes, Envelope, Event};

use crate::support::{Cluster, THREE, TWO, await_event, await_stats, receive};

const WINDOW: usize = 64 << 10;

#[test]
fn a_slow_peer_holds_one_window_and_then_blocks_the_outbox() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (_two, _server_two)] = cluster
        .start_all_with(|builder| builder.window(WINDOW).inbox_capacity(4).outbox_capacity(4));
    let message = || Envelope::to(TWO, vec![0; 10_000]);
    let outbox = one.outbox.clone();
    thread::spawn(move || while outbox.send(message()).is_ok() {});
    await_event(&server_one, |event| matches!(event, Event::Stalled { peer: TWO, .. }));
    await_stats(&server_one, TWO, |peer| peer.acknowledged == 4);

    harness::wait_until(|| matches!(one.outbox.try_send(message()), Err(TrySendError::Full(_))));
    let peer = server_one.stats_of(TWO).unwrap();
    assert!(peer.window_bytes <= WINDOW as u64, "{peer:?}");
    assert_eq!(peer.returned.total(), 0);
}

/// Server 1 never reads its events, and server 2 keeps running.
#[test]
fn neither_a_closed_inbox_nor_unread_events_block_an_outbox_or_fill_the_memory() {
    const MESSAGES: u64 = 600;
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, _server_two)] =
        cluster.start_all_with(|builder| builder.window(WINDOW).outbox_capacity(4));
    drop(two.inbox);
    let outbox = one.outbox.clone();
    within_bound("all messages are sent", move || {
        let message = Bytes::from(vec![0; 32 << 10]);
        for _ in 0..MESSAGES {
            outbox.send(Envelope::to(TWO, message.clone())).unwrap();
        }
    });
    await_stats(&server_one, TWO, |peer| peer.accepted == MESSAGES);

    let peer = server_one.stats_of(TWO).unwrap();
    assert!(peer.window_bytes <= 2 * WINDOW as u64, "{peer:?}");
    // The quota of 8 MiB is enough for 256 of the messages.
    assert!(server_one.events().len() < 300, "{} events", server_one.events().len());
}

#[test]
fn a_peer_that_does_not_read_delays_only_its_own_outbox() {
    const LARGE: i64 = 200;
    let cluster = Cluster::new(3);
    let [(one, server_one), (two, _server_two), (three, _server_three)] = cluster
        .start_all_with(|builder| builder.window(64 << 10).inbox_capacity(4).outbox_capacity(4));
    let to_three = server_one.outbox_to(THREE).unwrap();
    let sender = thread::spawn(move || {
        for id in 0..LARGE {
            to_three.send(Envelope::to(THREE, vec![0; 10_000]).with_id(id)).unwrap();
        }
    });
    await_event(&server_one, |event| matches!(event, Event::Stalled { peer: THREE, .. }));
    for id in 0..100 {
        one.outbox.send(Envelope::to(TWO, "past it").with_id(id)).unwrap();
        assert_eq!(receive(&two).msg_id, id);
    }
    // A broadcast passes too. Server 3 receives it between the messages of the other outbox.
    one.outbox.send(Envelope::broadcast("to all").with_id(-1)).unwrap();
    assert_eq!(receive(&two).msg_id, -1);
    let received: Vec<_> = (0..=LARGE).map(|_| receive(&three).msg_id).collect();
    assert!(received.contains(&-1));
    assert!(received.into_iter().filter(|id| *id >= 0).eq(0..LARGE));
    sender.join().unwrap();
    await_event(&server_one, |event| matches!(event, Event::Flowing { peer: THREE, .. }));
}
