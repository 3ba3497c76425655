//! **Exactly once** between two running processes, even if connections break. With
//! `OnOutage::Wait`, that also holds if an outage outlasts the window.

use std::thread;
use std::time::Duration;

use raft_cluster::{Envelope, Event, Mailbox, OnOutage, ReturnReason, Sender, Server};

use crate::support::{
    Cluster, ONE, Proxy, TWO, await_event, await_returned, finish, receive, shut_down, start,
    until_end,
};

#[test]
fn broken_connections_neither_lose_nor_repeat_messages() {
    const CUTS: i64 = 10;
    const MESSAGES: i64 = 50;
    for cluster in [Cluster::over_tcp(2), Cluster::over_tcp(2).with_keys()] {
        let proxy = Proxy::to(cluster.url(TWO));
        let (one, server_one) = start(cluster.builder_with(&cluster.moved(TWO, &proxy.url), ONE));
        let (two, server_two) = cluster.start(TWO);
        for cut in 0..CUTS {
            let ids = cut * MESSAGES..(cut + 1) * MESSAGES;
            for id in ids.clone() {
                one.outbox.send(Envelope::to(TWO, vec![7; 20_000]).with_id(id)).unwrap();
            }
            for id in ids {
                assert_eq!(receive(&two).msg_id, id);
                // The other messages are still in flight.
                if id == cut * MESSAGES {
                    assert!(proxy.cut());
                }
            }
        }
        drop(one.outbox);
        drop(two.outbox);
        assert_eq!(until_end(&two.inbox).count(), 0);
        finish(server_one);
        finish(server_two);
    }
}

#[test]
fn a_removal_in_the_middle_of_a_batch_repeats_no_message() {
    const MESSAGES: i64 = 100;
    let cluster = Cluster::simulated(2);
    // The messages wait for server 2 in a batch, of which its inbox takes only a part.
    let (one, _server_one) = cluster.start(ONE);
    for id in 0..MESSAGES {
        one.outbox.send(Envelope::to(TWO, "once").with_id(id)).unwrap();
    }
    let (two, server_two) = start(cluster.builder(TWO).inbox_capacity(4));
    assert_eq!(receive(&two).msg_id, 0);

    // Server 1 does not learn of its removal, so it resends the batch.
    cluster.network().cut(ONE, TWO);
    server_two.reconfigure(&cluster.only(&[TWO])).unwrap();
    server_two.reconfigure(&cluster.config).unwrap();
    cluster.network().reset(ONE, TWO);
    cluster.network().heal();
    for id in 1..MESSAGES {
        assert_eq!(receive(&two).msg_id, id);
    }
}

/// Sends more messages to server 2 than its window and the outbox hold, on another thread.
fn send_many(outbox: Sender<Envelope>) -> thread::JoinHandle<()> {
    thread::spawn(move || {
        for id in 0..MANY {
            outbox.send(Envelope::to(TWO, vec![7; 1_000]).with_id(id)).unwrap();
        }
    })
}

const MANY: i64 = 500;

fn start_waiting(cluster: &Cluster) -> (Mailbox, Server) {
    let builder = cluster.builder(ONE).on_outage(OnOutage::Wait).window(10_000).outbox_capacity(4);
    start(builder.peer_timeout(Duration::from_millis(300)))
}

#[test]
fn a_waiting_outbox_loses_nothing_in_a_partition_that_outlasts_the_window() {
    let cluster = Cluster::simulated(2);
    let (one, server_one) = start_waiting(&cluster);
    let (two, _server_two) = cluster.start(TWO);
    await_event(&server_one, |event| matches!(event, Event::Up { .. }));
    cluster.network().cut(ONE, TWO);
    await_event(&server_one, |event| matches!(event, Event::Down { .. }));
    let sender = send_many(one.outbox.clone());
    await_event(&server_one, |event| matches!(event, Event::Stalled { peer: TWO, .. }));

    cluster.network().heal();
    for id in 0..MANY {
        assert_eq!(receive(&two).msg_id, id);
    }
    sender.join().unwrap();
}

#[test]
fn a_removal_releases_a_waiting_outbox() {
    let cluster = Cluster::simulated(2);
    let (one, server_one) = start_waiting(&cluster);
    await_event(&server_one, |event| matches!(event, Event::Absent { .. }));
    let sender = send_many(one.outbox.clone());
    await_event(&server_one, |event| matches!(event, Event::Stalled { peer: TWO, .. }));

    server_one.reconfigure(&cluster.only(&[ONE])).unwrap();
    for id in 0..MANY {
        assert_eq!(await_returned(&server_one), (TWO, id, ReturnReason::Removed));
    }
    sender.join().unwrap();
    assert_eq!(shut_down(server_one).stats.undelivered(), MANY as u64);
}
