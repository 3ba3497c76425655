//! Stops with further outboxes, and with ordinary messages among the *expendable* kinds, whose
//! sender expects that they may not arrive.

use std::thread;
use std::time::Duration;

use harness::wait_until;
use raft_cluster::{Builder, Envelope, Event, Mailbox, Sender, Server};

use crate::support::{
    Call, Cluster, DAY, ONE, TWO, await_event, await_returned, await_stats, receive, try_shut_down,
    until_end,
};

/// Lets a stop give up at once on everything for which the linger time applies.
fn without_inbox_or_linger(builder: Builder) -> Builder {
    builder.inbox_capacity(0).linger(Duration::ZERO)
}

/// Returns the outbox of the mailbox, and a further one to server 2.
fn both_outboxes(mailbox: &Mailbox, server: &Server) -> [Sender<Envelope>; 2] {
    [mailbox.outbox.clone(), server.outbox_to(TWO).unwrap()]
}

/// Lets server 2 send a one-way message, and returns it as server 1 has received it.
fn receive_request(one: &Mailbox, two: &Mailbox) -> Envelope {
    two.outbox.send(Envelope::to(ONE, "request")).unwrap();
    receive(one)
}

/// Sends two expendable envelopes to server 2. Without `or_return`, a live peer expects a reply.
fn send_expendable(outbox: &Sender<Envelope>, request: &Envelope) {
    outbox.send(Envelope::to(TWO, "heartbeat").or_return()).unwrap();
    outbox.send(request.reply("reply").or_return()).unwrap();
}

/// Sends an ordinary message, with two expendable envelopes before it and two behind it.
fn send_mixed(outbox: &Sender<Envelope>, request: &Envelope) {
    send_expendable(outbox, request);
    outbox.send(Envelope::to(TWO, "order")).unwrap();
    send_expendable(outbox, request);
}

/// The sender is stalled only after its linger time is over.
#[test]
fn a_stop_waits_for_an_ordinary_message_among_expendable_ones_in_any_outbox() {
    for outbox in 0..2 {
        let [(one, server_one), (two, _server_two)] =
            Cluster::simulated(2).start_all_with(without_inbox_or_linger);
        let request = receive_request(&one, &two);
        server_one.drain(DAY);
        send_mixed(&both_outboxes(&one, &server_one)[outbox], &request);
        let events = server_one.events().clone();
        let stop = thread::spawn(move || try_shut_down(server_one));
        until_end(&events).find(|event| matches!(event, Event::Stalled { .. })).unwrap();

        let received: Vec<_> = (0..3).map(|_| receive(&two).msg).collect();
        assert_eq!(received, ["heartbeat", "reply", "order"]);
        stop.join().unwrap().unwrap();
    }
}

#[test]
fn expendable_traffic_to_a_stuck_peer_neither_prolongs_nor_fails_a_stop() {
    let [(one, server_one), (two, server_two)] =
        Cluster::simulated(2).start_all_with(without_inbox_or_linger);
    let request = receive_request(&one, &two);
    let _incoming_call = Call::start(&server_two, ONE, "question");
    let question = receive(&one);
    server_one.drain(DAY);
    let _outgoing_call = Call::start(&server_one, TWO, "question");
    await_stats(&server_one, TWO, |peer| peer.accepted == 1);
    for outbox in both_outboxes(&one, &server_one) {
        send_expendable(&outbox, &request);
        outbox.send(question.reply("answer").or_return()).unwrap();
    }

    let report = try_shut_down(server_one).unwrap();
    let peer = report.stats.peer(TWO).unwrap();
    assert_eq!(peer.accepted, 7);
    assert_eq!(peer.acknowledged, 1, "only the question, which the goodbye has dropped");
}

#[test]
fn a_reply_or_an_answer_that_a_live_peer_lacks_fails_a_stop() {
    let [(one, server_one), (two, server_two)] =
        Cluster::simulated(2).start_all_with(without_inbox_or_linger);
    let request = receive_request(&one, &two);
    let _call = Call::start(&server_two, ONE, "question");
    let question = receive(&one);
    one.outbox.send(request.reply("reply")).unwrap();
    one.outbox.send(question.reply("answer")).unwrap();

    let error = try_shut_down(server_one).unwrap_err();
    assert_eq!(error.to_string(), "peer 2 has not acknowledged 2 messages");
    assert_eq!(error.report.peers[0].undelivered().count(), 2);
}

#[test]
fn only_ordinary_messages_count_as_unacknowledged_or_unread_in_any_outbox() {
    let [(one, server_one), (two, server_two)] =
        Cluster::simulated(2).start_all_with(|builder| builder.linger(Duration::ZERO));
    let request = receive_request(&one, &two);
    let outboxes = both_outboxes(&one, &server_one);
    for outbox in &outboxes {
        send_mixed(outbox, &request);
    }
    await_stats(&server_one, TWO, |peer| peer.acknowledged == 10);
    await_stats(&server_two, ONE, |peer| peer.acknowledged == 1);
    server_two.drain(DAY);
    for outbox in &outboxes {
        send_mixed(outbox, &request);
    }

    let error = try_shut_down(server_one).unwrap_err().to_string();
    assert!(error.starts_with("peer 2 has not acknowledged 2 messages"), "{error}");
    let error = try_shut_down(server_two).unwrap_err().to_string();
    assert_eq!(error, "2 messages in the inbox stayed unread");
}

#[test]
fn the_next_process_gets_the_remaining_ordinary_messages_of_any_outbox_and_the_others_return() {
    for outbox in 0..2 {
        let cluster = Cluster::simulated(2);
        let [(one, server_one), (two, server_two)] =
            cluster.start_all_with(|builder| builder.inbox_capacity(4));
        let request = receive_request(&one, &two);
        let outbox = &both_outboxes(&one, &server_one)[outbox];
        for id in 1..=4 {
            outbox.send(Envelope::to(TWO, "order").with_id(id)).unwrap();
            outbox.send(Envelope::to(TWO, "heartbeat").with_id(10 + id).or_return()).unwrap();
            outbox.send(request.reply("reply").with_id(20 + id)).unwrap();
        }
        await_stats(&server_one, TWO, |peer| peer.accepted == 12);
        wait_until(|| two.inbox.is_full());
        server_two.drain(DAY);
        let handled: Vec<_> = until_end(&two.inbox).map(|envelope| envelope.msg_id).collect();
        assert_eq!(handled, [1, 11, 21, 2]);
        try_shut_down(server_two).unwrap();

        let (two, server_two) = cluster.start(TWO);
        for expected in [12, 22, 13, 23, 14, 24] {
            let (_, id, _) = await_returned(&server_one);
            assert_eq!(id, expected);
        }
        server_one.drain(DAY);
        assert_eq!(try_shut_down(server_one).unwrap().losses, []);
        await_event(&server_two, |event| matches!(event, Event::Left { .. }));
        let handled: Vec<_> = two.inbox.try_iter().map(|envelope| envelope.msg_id).collect();
        assert_eq!(handled, [3, 4]);
    }
}
