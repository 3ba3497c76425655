//! **Restarts.** A restarted peer gets all messages that its old process had not acknowledged.

mod rolling;

use std::assert_matches;
use std::thread;

use raft_cluster::{Envelope, Event, ReturnReason};

use crate::support::{
    Cluster, DAY, ONE, THREE, TWO, await_connection, await_event, await_returned, await_stats,
    is_unread, receive, shut_down, shut_down_allowing, start, until_end,
};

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
    await_event(&server_one, |event| matches!(event, Event::Up { peer: TWO, .. }));
    assert_eq!(receive(&two).msg_id, 0);
    server_two.abort();

    let (two, server_two) = cluster.start(TWO);
    let first = receive(&two).msg_id;
    assert!(first <= 2, "only messages 0 and 1 can be acknowledged, but {first} arrives first");
    for id in first + 1..MESSAGES {
        assert_eq!(receive(&two).msg_id, id);
    }
    await_event(&server_one, |event| matches!(event, Event::Restarted { peer: TWO, .. }));
    // A reply is only for the process that sent the question.
    one.outbox.send(question.reply("I do").with_id(77)).unwrap();
    assert_eq!(await_returned(&server_one), (TWO, 77, ReturnReason::Restarted));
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
        await_event(&server_one, |event| matches!(event, Event::Down { peer: TWO, .. }));
    }
}

#[test]
fn after_a_clean_stop_each_message_enters_exactly_one_inbox() {
    const MESSAGES: i64 = 1_000;
    for cluster in [Cluster::new(2), Cluster::over_tcp(2).with_keys()] {
        // The messages wait for server 2 in batches, which are larger than its inbox.
        let (one, server_one) = cluster.start(ONE);
        for id in 0..MESSAGES {
            one.outbox.send(Envelope::to(TWO, "for any process").with_id(id)).unwrap();
        }
        let mut received = Vec::new();
        for _ in 0..5 {
            let (two, server_two) = start(cluster.builder(TWO).inbox_capacity(7));
            received.push(receive(&two).msg_id);
            shut_down_allowing(server_two, is_unread);
            received.extend(until_end(&two.inbox).map(|envelope| envelope.msg_id));
        }
        await_stats(&server_one, TWO, |peer| peer.acknowledged == received.len() as u64);

        let (two, _server_two) = cluster.start(TWO);
        while received.len() < MESSAGES as usize {
            received.push(receive(&two).msg_id);
        }
        assert_eq!(received, Vec::from_iter(0..MESSAGES));
    }
}

#[test]
fn messages_wait_for_the_successor_of_a_process_that_panicked() {
    let cluster = Cluster::new(2);
    let [(one, server_one), second] = cluster.start_all();
    let application = thread::spawn(move || {
        let _owned = second;
        panic!("this panic is part of a test");
    });
    application.join().unwrap_err();
    await_event(&server_one, |event| matches!(event, Event::Left { peer: TWO, .. }));
    one.outbox.send(Envelope::broadcast("meanwhile")).unwrap();
    await_stats(&server_one, TWO, |peer| peer.accepted == 1);

    let (two, _server_two) = cluster.start(TWO);
    assert_eq!(receive(&two).msg, "meanwhile");
}

/// Server 2 lingers, because it has a message for server 3, which has not started yet.
#[test]
fn a_server_that_lingers_leaves_new_messages_to_its_successor() {
    let cluster = Cluster::new(3);
    let (one, server_one) = cluster.start(ONE);
    let (two, server_two) = start(cluster.builder(TWO).linger(DAY));
    two.outbox.send(Envelope::to(THREE, "are you there?")).unwrap();
    let stopping = thread::spawn(move || drop(server_two));
    assert_eq!(until_end(&two.inbox).count(), 0);
    one.outbox.send(Envelope::to(TWO, "meanwhile")).unwrap();
    await_stats(&server_one, TWO, |peer| peer.accepted == 1);
    let _three = cluster.start(THREE);
    stopping.join().unwrap();

    let (two, _server_two) = cluster.start(TWO);
    assert_eq!(receive(&two).msg, "meanwhile");
}

#[test]
fn messages_beyond_the_window_return_and_the_next_process_learns_how_many() {
    const MESSAGES: u64 = 100;
    let cluster = Cluster::new(2);
    let [(one, server_one), (_two, server_two)] =
        cluster.start_all_with(|builder| builder.window(64 << 10));
    shut_down(server_two);
    for id in 0..MESSAGES {
        one.outbox.send(Envelope::to(TWO, vec![0; 16 << 10]).with_id(id as i64)).unwrap();
    }
    for id in 4..MESSAGES {
        assert_eq!(await_returned(&server_one), (TWO, id as i64, ReturnReason::InboxClosed));
    }

    let (two, server_two) = cluster.start(TWO);
    for id in 0..4 {
        assert_eq!(receive(&two).msg_id, id);
    }
    let missed = await_event(&server_two, |event| matches!(event, Event::Missed { .. }));
    assert_matches!(missed, Event::Missed { peer: ONE, count: 96, .. });
}

#[test]
fn messages_for_one_process_return_when_it_has_stopped() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (_two, server_two)] = cluster.start_all();
    let stopped = server_two.incarnation();
    shut_down(server_two);
    one.outbox.send(Envelope::to(TWO, "now").with_id(1).or_return()).unwrap();
    one.outbox.send(Envelope::to(TWO, "you").with_id(2).for_incarnation(stopped)).unwrap();
    one.outbox.send(Envelope::to(TWO, "anyone").with_id(3)).unwrap();
    assert_eq!(await_returned(&server_one), (TWO, 1, ReturnReason::InboxClosed));
    assert_eq!(await_returned(&server_one), (TWO, 2, ReturnReason::InboxClosed));

    let (two, server_two) = cluster.start(TWO);
    assert_eq!(receive(&two).msg_id, 3);
    assert_eq!(server_two.stats_of(ONE).unwrap().missed, 0);
}
