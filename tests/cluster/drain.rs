//! A graceful stop: `drain`, and then `shutdown`.

mod mixed;

use std::assert_matches;
use std::thread;
use std::time::Duration;

use harness::{BOUND, wait_until, within_bound};
use raft_cluster::{AnswerError, Envelope, Event, Loss, Mailbox, NoAnswer, PeerState, Pid, Server};

use crate::log::{await_warning, loss_warnings, subscribe};
use crate::support::{
    Call, Cluster, DAY, ONE, TWO, await_event, await_returned, await_stats, fail_to_finish, finish,
    receive, shut_down, try_shut_down, until_end,
};

#[test]
fn a_draining_server_sends_asks_and_answers_and_its_successor_gets_the_rest() {
    for cluster in Cluster::with_each_transport(2) {
        let [(one, server_one), (two, server_two)] = cluster.start_all();
        let ask = |server: &Server, peer, text: &'static str| {
            let asker = server.asker();
            thread::spawn(move || asker.ask(peer, text, BOUND))
        };
        let early_call = ask(&server_one, TWO, "early");
        wait_until(|| !two.inbox.is_empty());
        server_two.drain(Duration::MAX);
        server_two.drain(Duration::ZERO); // only the first call counts
        let [early] = &Vec::from_iter(until_end(&two.inbox))[..] else { panic!("one question") };

        let late_call = ask(&server_one, TWO, "late");
        await_stats(&server_one, TWO, |peer| peer.draining);
        let nested_call = ask(&server_two, ONE, "nested");
        server_one.asker().answer(&receive(&one), "go on").unwrap();
        assert_eq!(nested_call.join().unwrap().unwrap().msg, "go on");
        server_two.asker().answer(early, "from the old process").unwrap();
        two.outbox.send(Envelope::to(ONE, "a result")).unwrap();
        drop(two);
        assert_eq!(shut_down(server_two).losses, []);
        assert_eq!(receive(&one).msg, "a result");
        assert_eq!(early_call.join().unwrap().unwrap().msg, "from the old process");
        await_event(&server_one, |event| matches!(event, Event::Left { finished: false, .. }));

        let (two, server_two) = cluster.start(TWO);
        server_two.asker().answer(&receive(&two), "from the new process").unwrap();
        assert_eq!(late_call.join().unwrap().unwrap().msg, "from the new process");
        await_stats(&server_one, TWO, |peer| peer.queued + peer.in_flight == 0);
        assert_eq!(server_one.stats_of(TWO).unwrap().returned.total(), 0, "a repeat is no loss");
    }
}

#[test]
fn a_large_answer_passes_a_large_message_that_waits_for_the_next_process() {
    const LARGE: usize = 9 << 20;
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, server_two)] = cluster.start_all();
    server_two.drain(DAY);
    assert_eq!(until_end(&two.inbox).count(), 0);
    one.outbox.send(Envelope::to(TWO, vec![0; LARGE])).unwrap();
    await_stats(&server_two, ONE, |peer| peer.received == 1);

    let asker = server_two.asker();
    let call = thread::spawn(move || asker.ask(ONE, "all rows", BOUND));
    server_one.asker().answer(&receive(&one), vec![0; LARGE]).unwrap();
    assert_eq!(call.join().unwrap().unwrap().msg.len(), LARGE);
}

#[test]
fn a_peer_that_drains_stays_up_and_is_marked_until_it_restarts() {
    for window in [0, u32::MAX as usize - 1] {
        let cluster = Cluster::simulated(2);
        let [(_one, server_one), (_two, server_two)] =
            cluster.start_all_with(|builder| builder.window(window));
        await_stats(&server_one, TWO, |peer| peer.state == PeerState::Up && !peer.draining);
        server_two.drain(DAY);
        await_stats(&server_one, TWO, |peer| peer.state == PeerState::Up && peer.draining);
        shut_down(server_two);
        let _two = cluster.start(TWO);
        await_stats(&server_one, TWO, |peer| peer.state == PeerState::Up && !peer.draining);
    }
}

#[test]
fn the_statistics_count_the_inbox_of_a_draining_server() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, server_two)] = cluster.start_all();
    one.outbox.send(Envelope::to(TWO, "unread")).unwrap();
    await_stats(&server_one, TWO, |peer| peer.acknowledged == 1);
    server_two.drain(DAY);
    wait_until(|| server_two.stats().inbox_messages == 1);
    receive(&two);
    wait_until(|| server_two.stats().inbox_messages == 0);
}

#[test]
fn the_timeout_of_a_drain_releases_a_blocked_handler() {
    let (_guard, log) = subscribe();
    let cluster = Cluster::new(2);
    let [(one, server_one), (_two, _server_two)] = cluster.start_all_with(|builder| {
        builder.inbox_capacity(0).outbox_capacity(1).window(1_000).linger(Duration::ZERO)
    });
    let asker = server_one.asker();
    let caller = thread::spawn(move || asker.ask(TWO, "anyone?", DAY));
    let sender = thread::spawn(move || while one.outbox.send(Envelope::to(TWO, "more")).is_ok() {});
    await_event(&server_one, |event| matches!(event, Event::Stalled { .. }));

    server_one.drain(Duration::from_millis(10));
    within_bound("the handlers end", move || {
        sender.join().unwrap();
        assert_matches!(caller.join().unwrap(), Err(NoAnswer::Ended { .. }));
    });
    await_warning(&log, "server 1 shuts down, because its drain has timed out");
    let losses = try_shut_down(server_one).unwrap_err().report.losses;
    assert!(losses.contains(&Loss::DrainTimedOut), "{losses:?}");
}

#[test]
fn the_timeout_of_a_drain_names_the_peers_of_the_open_calls() {
    let (_guard, log) = subscribe();
    let [(_one, server_one), (two, _server_two)] = Cluster::simulated(2).start_all();
    let call = Call::start(&server_one, TWO, "never answered");
    receive(&two);
    server_one.drain(Duration::ZERO);
    await_warning(&log, "Its open calls were waiting for peer 2");
    let error = call.result().unwrap_err();
    assert!(error.to_string().ends_with("because its drain has timed out"), "{error}");
}

#[test]
fn further_outboxes_and_answers_fail_once_a_drain_has_timed_out() {
    let [(one, server_one), (_two, server_two)] = Cluster::simulated(2).start_all();
    let _call = Call::start(&server_two, ONE, "question");
    let question = receive(&one);
    let opened_before = server_one.outbox_to(TWO).unwrap();
    server_one.drain(Duration::ZERO);
    // The events end with the server's threads.
    until_end(server_one.events()).count();

    let opened_after = server_one.outbox_to(TWO).unwrap();
    for outbox in [opened_before, opened_after] {
        outbox.send(Envelope::to(TWO, "too late")).unwrap_err();
    }
    let refused = server_one.asker().answer(&question, "too late");
    assert_matches!(refused, Err(AnswerError::Ended));
}

#[test]
fn a_drainer_ends_a_finish_that_waits_for_a_stuck_peer() {
    let [(_one, server_one), _two] = Cluster::simulated(2)
        .start_all_with(|builder| builder.inbox_capacity(0).linger(Duration::ZERO));
    let further = server_one.outbox_to(TWO).unwrap();
    further.send(Envelope::to(TWO, "a result")).unwrap();
    let drainer = server_one.drainer();
    let events = server_one.events().clone();
    let finishing = thread::spawn(move || fail_to_finish(server_one));
    until_end(&events).find(|event| matches!(event, Event::Stalled { .. })).unwrap();

    within_bound("the drain returns", move || drainer.drain(Duration::ZERO));
    let losses = finishing.join().unwrap().report.losses;
    assert_matches!(losses[..], [Loss::Unacknowledged { count: 1, .. }], "{losses:?}");
}

#[test]
fn shutdown_fails_for_unacknowledged_messages_but_not_for_heartbeats() {
    for cluster in Cluster::with_each_transport(3) {
        let (_guard, log) = subscribe();
        let [(one, server_one), (_two, server_two), (three, server_three)] = cluster.start_all();
        try_shut_down(server_two).unwrap();
        three.outbox.send(Envelope::to(TWO, "heartbeat").or_return()).unwrap();
        try_shut_down(server_three).unwrap();
        for _ in 0..100 {
            one.outbox.send(Envelope::to(TWO, "line")).unwrap();
        }

        let error = try_shut_down(server_one).unwrap_err().to_string();
        assert!(error.starts_with("peer 2 has not acknowledged 100 messages"), "{error}");
        assert!(loss_warnings(&log).is_empty(), "the loss is reported twice");
    }
}

#[test]
fn shutdown_warns_of_returns_that_were_taken_and_fails_for_those_since_the_drain() {
    for later in [0, 2] {
        let (_guard, log) = subscribe();
        let (mailbox, server) = Cluster::simulated(1).start(ONE);
        let send = || mailbox.outbox.send(Envelope::to(Pid::new(9), "to nobody")).unwrap();
        send();
        await_returned(&server);
        server.drain(DAY);
        for _ in 0..later {
            send();
        }

        match try_shut_down(server) {
            Ok(_) => assert_eq!(later, 0),
            Err(error) => assert!(error.to_string().starts_with("2 messages to 9 returned")),
        }
        let [warning] = &loss_warnings(&log)[..] else { panic!("not exactly one warning") };
        assert!(warning.contains("1 message to 9 returned"), "{warning}");
    }
}

/// Starts two servers. The inbox of the second holds three orders, each followed by a heartbeat.
fn with_unread_orders() -> [(Mailbox, Server); 2] {
    let servers = Cluster::simulated(2).start_all();
    let [(one, _), (two, _)] = &servers;
    for _ in 0..3 {
        one.outbox.send(Envelope::to(TWO, "order")).unwrap();
        one.outbox.send(Envelope::to(TWO, "heartbeat").or_return()).unwrap();
    }
    wait_until(|| two.inbox.len() == 6);
    servers
}

#[test]
fn a_start_that_fails_afterwards_warns_of_the_messages_that_had_waited() {
    let (_guard, log) = subscribe();
    let [_one, two] = with_unread_orders();
    drop(two);
    await_warning(&log, "server 2 was dropped, and messages may be lost: 3 messages in the inbox");
}

#[test]
fn a_panic_during_a_drain_does_not_wait_for_a_stuck_peer() {
    let (_guard, log) = subscribe();
    let cluster = Cluster::new(2);
    let [(one, server_one), (_two, server_two)] =
        cluster.start_all_with(|builder| builder.inbox_capacity(0).linger(Duration::ZERO));
    one.outbox.send(Envelope::to(TWO, "a result")).unwrap();
    await_stats(&server_two, ONE, |peer| peer.received == 1);
    let handler = thread::spawn(move || {
        server_one.drain(DAY);
        panic!("this panic is part of a test");
    });
    await_warning(&log, "server 1 was dropped, and messages may be lost");
    handler.join().unwrap_err();
}

#[test]
fn unread_messages_fail_a_shutdown_and_a_finish_after_a_drain() {
    let [_one, (two, server)] = with_unread_orders();
    receive(&two);
    let error = try_shut_down(server).unwrap_err();
    assert_eq!(error.to_string(), "2 messages in the inbox stayed unread");

    let [_one, (_two, server)] = with_unread_orders();
    server.drain(DAY);
    assert_eq!(fail_to_finish(server).to_string(), "3 messages in the inbox stayed unread");

    let [_one, (two, server)] = with_unread_orders();
    finish(server);
    assert_eq!(until_end(&two.inbox).count(), 6);
}

#[test]
fn unread_heartbeats_and_questions_are_no_loss() {
    let [(_one, server_one), (two, server_two)] = with_unread_orders();
    let asker = server_one.asker();
    let call = thread::spawn(move || asker.ask(TWO, "anyone?", DAY));
    wait_until(|| two.inbox.len() == 7);
    assert_eq!(two.inbox.iter().take(5).count(), 5);
    try_shut_down(server_two).unwrap();
    call.join().unwrap().unwrap_err();
}

#[test]
fn a_forwarded_heartbeat_is_an_ordinary_message() {
    let [(one, server_one), (two, _server_two)] = with_unread_orders();
    let mut heartbeat = two.inbox.iter().nth(1).unwrap();
    heartbeat.to = ONE.into();
    two.outbox.send(heartbeat).unwrap();
    wait_until(|| !one.inbox.is_empty());
    let error = try_shut_down(server_one).unwrap_err();
    assert!(error.to_string().contains("1 message in the inbox"), "{error}");
}

#[test]
fn a_drain_that_times_out_fails_the_stop_without_blaming_the_reader() {
    for end in [Server::shutdown, Server::finish] {
        let [(_one, server_one), (two, server_two)] = with_unread_orders();
        server_two.drain(Duration::ZERO);
        await_event(&server_one, |event| matches!(event, Event::Left { .. }));
        assert_eq!(until_end(&two.inbox).count(), 6);
        assert_eq!(end(server_two).unwrap_err().report.losses, [Loss::DrainTimedOut]);
    }
}

#[test]
fn nothing_enters_the_inbox_once_drain_has_returned() {
    for _ in 0..20 {
        let [(one, server_one), (two, server_two)] = Cluster::simulated(2).start_all();
        let sender = thread::spawn(move || while one.outbox.send(Envelope::to(TWO, "")).is_ok() {});
        receive(&two);
        server_two.drain(DAY);
        for _ in 0..two.inbox.len() {
            receive(&two);
        }
        assert_eq!(until_end(&two.inbox).count(), 0);
        server_one.abort();
        server_two.abort();
        sender.join().unwrap();
    }
}

#[test]
fn a_drainer_neither_keeps_the_inbox_open_nor_waits_for_a_server_that_has_ended() {
    let (Mailbox { outbox, inbox, .. }, server) = Cluster::simulated(1).start(ONE);
    let drainer = server.drainer();
    drop(outbox);
    assert_eq!(until_end(&inbox).count(), 0);
    finish(server);
    within_bound("the drain returns", move || drainer.drain(DAY));
}
