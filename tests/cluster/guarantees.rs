//! The seven guarantees of the README, in the same order.

use std::thread;
use std::time::Duration;

use raft_cluster::{Envelope, Event, Idle, Mailbox, Pid, Reason, Recipient};

use crate::support::{
    Cluster, ONE, Proxy, THREE, TWO, await_connection, await_event, await_returned, join, receive,
    shut_down, start, until_end,
};

/// Returns the recipient of message `id`. Messages go in rotation to all peers, to the first peer
/// and to the second.
fn recipient(id: i64, peers: &[Pid]) -> Recipient {
    match id % 3 {
        0 => Recipient::Broadcast,
        peer => Recipient::Peer(peers[peer as usize - 1]),
    }
}

#[test]
fn messages_arrive_in_the_order_they_were_sent() {
    const MESSAGES: i64 = 3_000;
    let cluster = Cluster::over_tcp(3);
    let threads = cluster.start_all::<3>().map(|(mailbox, server)| {
        thread::spawn(move || {
            let own = server.pid();
            let peers = server.peers();
            let Mailbox { outbox, inbox, .. } = mailbox;
            let sender = thread::spawn(move || {
                for id in 0..MESSAGES {
                    let mut envelope = Envelope::broadcast(format!("{own} {id}")).with_id(id);
                    envelope.to = recipient(id, &peers);
                    outbox.send(envelope).unwrap();
                }
            });
            let received: Vec<Envelope> = until_end(&inbox).collect();
            sender.join().unwrap();
            assert!(join(server).all_acknowledged());
            (own, received)
        })
    });
    for (own, received) in threads.map(|thread| thread.join().unwrap()) {
        for from in [ONE, TWO, THREE].into_iter().filter(|pid| *pid != own) {
            let peers: Vec<_> = [ONE, TWO, THREE].into_iter().filter(|pid| *pid != from).collect();
            let is_for_own =
                |id: &i64| [Recipient::Broadcast, own.into()].contains(&recipient(*id, &peers));
            let ids = received.iter().filter(|it| it.from == from).map(|it| it.msg_id);
            assert!(ids.eq((0..MESSAGES).filter(is_for_own)), "from {from} to {own}");
        }
        let is_whole = |it: &Envelope| it.msg == format!("{} {}", it.from, it.msg_id);
        assert!(received.iter().all(is_whole));
    }
}

#[test]
fn messages_arrive_with_every_idle_strategy() {
    for idle in [Idle::Adaptive, Idle::Sleep] {
        for cluster in [Cluster::new(2), Cluster::new(2).with_keys()] {
            let [(one, _server_one), (two, _server_two)] =
                cluster.start_all_with(|builder| builder.idle(idle));
            for id in 0..10 {
                one.outbox.send(Envelope::to(TWO, "ping").with_id(id)).unwrap();
                two.outbox.send(receive(&two).reply("pong")).unwrap();
                assert_eq!(receive(&one).msg_id, id);
            }
        }
    }
}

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
        assert!(join(server_one).all_acknowledged());
        join(server_two);
    }
}

#[test]
fn a_restarted_peer_receives_unacknowledged_messages() {
    const MESSAGES: i64 = 10;
    let cluster = Cluster::new(2);
    let (one, server_one) = cluster.start(ONE);
    // The inbox holds only one message, so server 2 does not acknowledge the others.
    let (two, server_two) = start(cluster.builder(TWO).inbox_capacity(1));
    two.outbox.send(Envelope::to(ONE, "who leads?")).unwrap();
    let question = receive(&one);
    for id in 0..MESSAGES {
        one.outbox.send(Envelope::to(TWO, "for any process").with_id(id)).unwrap();
    }
    await_event(&server_one, |event| *event == Event::Up(TWO));
    assert_eq!(receive(&two).msg_id, 0);
    server_two.abort();

    let (two, server_two) = cluster.start(TWO);
    let first = receive(&two).msg_id;
    assert!(first <= 2, "only messages 0 and 1 can be acknowledged, but {first} arrives first");
    for id in first + 1..MESSAGES {
        assert_eq!(receive(&two).msg_id, id);
    }
    await_event(&server_one, |event| *event == Event::Restarted(TWO));
    // A reply is only for the process that sent the question.
    one.outbox.send(question.reply("I do").with_id(77)).unwrap();
    assert_eq!(await_returned(&server_one), (TWO, 77, Reason::Restarted));
    let to_successor = Envelope::to(TWO, "for you alone").for_incarnation(server_two.incarnation());
    one.outbox.send(to_successor).unwrap();
    assert_eq!(receive(&two).msg, "for you alone");
}

/// The operating system refuses connections to a dead process, so no timeout is needed.
#[test]
fn a_killed_server_is_down_before_the_peer_timeout() {
    for cluster in [Cluster::new(2), Cluster::over_tcp(2), Cluster::over_tcp(2).with_keys()] {
        let [(one, server_one), (two, server_two)] = cluster.start_all();
        await_connection(&server_one, (&one, &two));
        server_two.abort();
        await_event(&server_one, |event| *event == Event::Down(TWO));
    }
}

#[test]
fn undeliverable_messages_are_returned() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, _server_two)] =
        cluster.start_all_with(|builder| builder.max_message(1_000));
    one.outbox.send(Envelope::to(TWO, vec![0; 1_001]).with_id(1)).unwrap();
    assert_eq!(await_returned(&server_one), (TWO, 1, Reason::TooLarge { limit: 1_000 }));
    one.outbox.send(Envelope::to(THREE, "are you there?").with_id(2)).unwrap();
    assert_eq!(await_returned(&server_one), (THREE, 2, Reason::NoSuchPeer));
    one.outbox.send(Envelope::to(TWO, vec![0; 1_000]).with_id(3).with_receipt()).unwrap();
    let is_receipt = |event: &Event| matches!(event, Event::Acknowledged { msg_id: 3, .. });
    await_event(&server_one, is_receipt);
    assert_eq!(receive(&two).msg_id, 3);
    drop(two.inbox);
    one.outbox.send(Envelope::to(TWO, "do you read?").with_id(4)).unwrap();
    assert_eq!(await_returned(&server_one), (TWO, 4, Reason::InboxClosed));

    drop(one);
    let report = shut_down(server_one);
    assert_eq!(report.undelivered(), 3);
    let peer = report.stats.peer(TWO).unwrap();
    assert_eq!(peer.accepted, 3);
    assert_eq!(peer.acknowledged, 1);
    assert_eq!(peer.dropped.total(), 2);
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
    await_event(&server_one, |event| *event == Event::Stalled(THREE));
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
    await_event(&server_one, |event| *event == Event::Flowing(THREE));
}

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
    assert!(join(server_one).all_acknowledged());
    join(server_two);
}

#[test]
fn shutdown_reports_messages_to_a_peer_that_never_started() {
    let cluster = Cluster::new(2);
    let (one, server_one) = start(cluster.builder(ONE).linger(Duration::from_millis(10)));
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
