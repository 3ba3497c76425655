//! **No silent loss.** Undeliverable messages return to the sender.

use std::assert_matches;
use std::collections::BTreeSet;

use raft_cluster::{Bytes, Envelope, Event, Recipient, ReturnReason};

use crate::support::{
    Cluster, ONE, THREE, TWO, await_event, await_returned, await_stats, fail_to_finish, is_unread,
    receive, shut_down, shut_down_allowing, try_shut_down, until_end,
};

#[test]
fn undeliverable_messages_are_returned() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, _server_two)] =
        cluster.start_all_with(|builder| builder.max_message(1_000));
    one.outbox.send(Envelope::to(TWO, vec![0; 1_001]).with_id(1)).unwrap();
    let returned = await_returned(&server_one);
    assert_matches!(returned, (TWO, 1, ReturnReason::TooLarge { limit: 1_000, .. }));
    one.outbox.send(Envelope::to(THREE, "are you there?").with_id(2)).unwrap();
    assert_eq!(await_returned(&server_one), (THREE, 2, ReturnReason::NoSuchPeer));
    one.outbox.send(Envelope::to(TWO, vec![0; 1_000]).with_id(3)).unwrap();
    assert_eq!(receive(&two).msg_id, 3);
    drop(two.inbox);
    one.outbox.send(Envelope::to(TWO, "do you read?").with_id(4).or_return()).unwrap();
    assert_eq!(await_returned(&server_one), (TWO, 4, ReturnReason::InboxClosed));

    drop(one);
    let report = shut_down(server_one);
    assert_eq!(report.stats.undelivered(), 3);
    let peer = report.stats.peer(TWO).unwrap();
    assert_eq!(peer.accepted, 3);
    assert_eq!(peer.acknowledged, 1);
    assert_eq!(peer.returned.total(), 2);
}

/// The message takes no memory, because nothing reads or writes its pages.
#[test]
fn a_message_of_2_gib_is_not_told_to_raise_a_limit_that_is_at_its_maximum() {
    const TWO_GIB: usize = 1 << 31;
    let cluster = Cluster::new(2);
    let [(one, server_one), _two] =
        cluster.start_all_with(|builder| builder.max_message(TWO_GIB - 1));
    one.outbox.send(Envelope::to(TWO, vec![0; TWO_GIB])).unwrap();
    let (_, _, reason) = await_returned(&server_one);
    assert!(reason.to_string().ends_with("split it, because no server accepts more"), "{reason}");
}

#[test]
fn an_outbox_to_one_peer_returns_the_envelopes_for_another() {
    let cluster = Cluster::new(3);
    let [(one, server_one), (two, _server_two), (three, _server_three)] = cluster.start_all();
    let outbox = server_one.outbox_to(TWO).unwrap();
    outbox.send(Envelope::to(THREE, "for server 3").with_id(1)).unwrap();
    outbox.send(Envelope::broadcast("for this outbox's peer").with_id(2)).unwrap();
    assert_eq!(await_returned(&server_one), (THREE, 1, ReturnReason::WrongOutbox));
    assert_eq!(receive(&two).msg_id, 2);
    one.outbox.send(Envelope::to(THREE, "the end").with_id(3)).unwrap();
    assert_eq!(receive(&three).msg_id, 3);

    let error = fail_to_finish(server_one);
    assert_eq!(error.to_string(), "1 message to 3 returned (it was in the outbox to another peer)");
    assert_eq!(error.report.stats.undelivered(), 1);
    assert_eq!(error.report.stats.peer(THREE).unwrap().accepted, 1);
}

/// The outbox holds 25 times as much as the quota of events. The application reads its events only
/// at the end.
#[test]
fn all_that_an_outbox_holds_returns_when_its_peer_stops() {
    const CHUNKS: i64 = 200;
    let cluster = Cluster::new(2);
    let [(_one, server_one), (two, server_two)] =
        cluster.start_all_with(|builder| builder.window(1 << 20));
    let outbox = server_one.outbox_to(TWO).unwrap();
    let chunk = Bytes::from(vec![7; 1 << 20]);
    for id in 0..CHUNKS {
        outbox.send(Envelope::to(TWO, chunk.clone()).with_id(id)).unwrap();
    }
    shut_down_allowing(server_two, is_unread);
    await_stats(&server_one, TWO, |peer| peer.accepted == CHUNKS as u64);
    let events = server_one.events().clone();
    let report = try_shut_down(server_one).unwrap_err().report;

    let mut ids: Vec<_> = until_end(&two.inbox).map(|envelope| envelope.msg_id).collect();
    ids.extend(report.peers[0].undelivered().map(|envelope| envelope.msg_id));
    for event in until_end(&events) {
        if let Event::Returned { envelope, .. } = event {
            ids.push(envelope.msg_id);
        }
    }
    ids.sort_unstable();
    assert_eq!(ids, Vec::from_iter(0..CHUNKS));
}

#[test]
fn no_message_both_arrives_and_returns_when_its_peer_stops() {
    const MESSAGES: i64 = 1_000;
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, server_two)] =
        cluster.start_all_with(|builder| builder.inbox_capacity(7));
    for id in 0..MESSAGES {
        let envelope = Envelope::to(TWO, "for you alone").with_id(id);
        one.outbox.send(envelope.for_incarnation(server_two.incarnation())).unwrap();
    }
    let mut ids = BTreeSet::from([receive(&two).msg_id]);
    shut_down_allowing(server_two, is_unread);
    ids.extend(until_end(&two.inbox).map(|envelope| envelope.msg_id));
    while ids.len() < MESSAGES as usize {
        let (_, id, _) = await_returned(&server_one);
        assert!(ids.insert(id), "message {id} has both arrived and returned");
    }
}

#[test]
fn a_returned_broadcast_is_addressed_to_the_peer_that_missed_it() {
    let cluster = Cluster::new(3);
    let (one, server_one) = cluster.start(ONE);
    let (two, _server_two) = cluster.start(TWO);
    await_event(&server_one, |event| matches!(event, Event::Up { peer: TWO, .. }));
    one.outbox.send(Envelope::broadcast("once").or_return()).unwrap();
    let returned = await_event(&server_one, |event| matches!(event, Event::Returned { .. }));
    let Event::Returned { envelope, .. } = returned else { unreachable!() };
    assert_eq!(envelope.to, Recipient::Peer(THREE));

    let (three, _server_three) = cluster.start(THREE);
    await_event(&server_one, |event| matches!(event, Event::Up { peer: THREE, .. }));
    one.outbox.send(envelope).unwrap();
    one.outbox.send(Envelope::broadcast("the end")).unwrap();
    for mailbox in [two, three] {
        assert_eq!(receive(&mailbox).msg, "once");
        assert_eq!(receive(&mailbox).msg, "the end");
    }
}
