//! Requests and responses: `Asker::ask` returns the matching answer, or says why no answer
//! arrived.

mod backpressure;
mod caller;
mod escaping;
mod quorum;
mod refusals;

use std::assert_matches;
use std::thread;
use std::time::Duration;

use harness::{BOUND, wait_until};
use raft_cluster::{
    AnswerError, AskError, Asker, Envelope, Event, Mailbox, NoAnswer, Pid, ReturnReason, Server,
};

use crate::support::{
    Call, Cluster, ONE, THREE, TWO, await_connection, await_event, await_stats, finish, receive,
    shut_down, start, until_end,
};

/// Answers questions until the inbox ends. Returns how many other envelopes arrived.
fn serve(mailbox: &Mailbox, asker: &Asker) -> usize {
    let mut others = 0;
    for envelope in until_end(&mailbox.inbox) {
        if envelope.is_question() {
            asker.answer(&envelope, envelope.msg.to_ascii_uppercase()).unwrap();
        } else {
            others += 1;
        }
    }
    others
}

/// Asks the peer from two threads at once, 100 questions each.
fn ask_many(asker: &Asker, peer: Pid) {
    thread::scope(|scope| {
        for name in ["a", "b"] {
            scope.spawn(move || {
                for number in 0..100 {
                    let answer = asker.ask(peer, format!("{name}{number}"), BOUND).unwrap();
                    let expected = format!("{name}{number}").to_ascii_uppercase();
                    assert_eq!(answer.from, peer);
                    assert_eq!(answer.msg, expected);
                }
            });
        }
    });
}

#[test]
fn concurrent_questions_get_their_own_answers() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, server_two)] = cluster.start_all();
    let ask_one = server_one.asker();
    let ask_two = server_two.asker();
    thread::scope(|scope| {
        let readers =
            [scope.spawn(|| serve(&one, &ask_one)), scope.spawn(|| serve(&two, &ask_two))];
        thread::scope(|scope| {
            scope.spawn(|| ask_many(&ask_one, TWO));
            scope.spawn(|| ask_many(&ask_two, ONE));
        });
        shut_down(server_one);
        shut_down(server_two);
        // Answers do not enter the inbox.
        assert_eq!(readers.map(|reader| reader.join().unwrap()), [0, 0]);
    });
}

#[test]
fn more_threads_may_ask_than_an_outbox_holds() {
    const THREADS: usize = 32;
    let cluster = Cluster::new(2);
    let [(_one, server_one), (two, server_two)] =
        cluster.start_all_with(|builder| builder.outbox_capacity(1));
    let asker = server_one.asker();
    let answerer = server_two.asker();
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| asker.ask(TWO, "ready?", BOUND).unwrap());
        }
        let questions: Vec<_> = (0..THREADS).map(|_| receive(&two)).collect();
        for question in &questions {
            answerer.answer(question, "yes").unwrap();
        }
    });
}

#[test]
fn a_dropped_inbox_ends_asking_and_the_error_says_so() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, _server_two)] = cluster.start_all();
    drop(one.inbox);
    two.outbox.send(Envelope::broadcast("news")).unwrap();
    let error = server_one.asker().ask(TWO, "who leads?", BOUND).unwrap_err();
    assert!(error.to_string().contains("its inbox was dropped"), "{error}");
}

#[test]
fn a_late_answer_is_dropped() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, _server_two)] = cluster.start_all();
    let asker = server_one.asker();
    let soon = Duration::from_millis(10);
    assert_matches!(asker.ask(TWO, "first", soon), Err(NoAnswer::TimedOut { .. }));
    let second = thread::spawn(move || asker.ask(TWO, "second", BOUND));
    let questions = match receive(&two) {
        // The first question may have timed out before it was sent.
        question if question.msg == "second" => vec![question],
        question => vec![question, receive(&two)],
    };
    for question in &questions {
        two.outbox.send(question.reply(question.msg.clone())).unwrap();
    }
    assert_eq!(second.join().unwrap().unwrap().msg, "second");
    two.outbox.send(Envelope::to(ONE, "a message")).unwrap();
    assert_eq!(receive(&one).msg, "a message");
}

/// Asks server 2 until a question enters its inbox in time. Returns the question once it has expired.
fn expired_question(asker: &Asker, two: &Mailbox, answerer: &Asker) -> Envelope {
    wait_until(|| {
        asker.ask(TWO, "are you quick?", Duration::from_millis(20)).unwrap_err();
        !two.inbox.is_empty()
    });
    let question = receive(two);
    wait_until(|| !answerer.is_awaited(&question));
    question
}

#[test]
fn a_question_is_awaited_while_its_caller_drains_but_not_once_it_has_shut_down() {
    let [(one, server_one), (two, server_two)] = Cluster::simulated(2).start_all();
    let (caller, _results) = server_one.asker().calls();
    caller.start((), &[TWO], "pay 5", Duration::MAX);
    let question = receive(&two);
    server_one.drain(BOUND);
    await_stats(&server_two, ONE, |peer| peer.draining);
    assert!(server_two.asker().is_awaited(&question));

    drop(one);
    server_one.shutdown().unwrap();
    await_event(&server_two, |event| matches!(event, Event::Left { .. }));
    assert!(!server_two.asker().is_awaited(&question));
}

#[test]
fn an_expired_answer_is_no_error_and_is_not_sent() {
    for cluster in Cluster::with_each_transport(2) {
        let [(_one, server_one), (two, server_two)] = cluster.start_all();
        let answerer = server_two.asker();
        let question = expired_question(&server_one.asker(), &two, &answerer);
        answerer.answer(&question, "no").unwrap();
        // These two stand for answers that expire while they wait in an outbox.
        two.outbox.send(question.reply("small")).unwrap();
        two.outbox.send(question.reply(vec![0; 1 << 20])).unwrap();

        let stats = finish(server_two).stats;
        assert_eq!(stats.expired_answers, 3);
        assert_eq!(stats.peer(ONE).unwrap().accepted, 0);
    }
}

#[test]
fn questions_that_expire_at_a_full_inbox_never_enter_it() {
    for cluster in Cluster::with_each_transport(2) {
        let [(one, server_one), (two, server_two)] =
            cluster.start_all_with(|builder| builder.inbox_capacity(0));
        await_connection(&server_one, (&one, &two));
        let asker = server_one.asker();
        wait_until(|| {
            asker.ask(TWO, "expired", Duration::from_millis(5)).unwrap_err();
            server_two.stats().expired_questions >= 3
        });
        await_stats(&server_one, TWO, |peer| peer.accepted == peer.acknowledged);

        let call = thread::spawn(move || asker.ask(TWO, "live", BOUND));
        let question = receive(&two);
        assert_eq!(question.msg, "live");
        server_two.asker().answer(&question, "yes").unwrap();
        call.join().unwrap().unwrap();
    }
}

#[test]
fn numbered_replies_reach_their_own_askers() {
    for cluster in Cluster::with_each_transport(2) {
        let [(_one, server_one), (two, server_two)] = cluster.start_all();
        let service = thread::spawn(move || {
            for (id, question) in (1..).zip(until_end(&two.inbox)) {
                let reply = question.reply(question.msg.to_ascii_uppercase());
                two.outbox.send(reply.with_id(id)).unwrap();
            }
        });
        ask_many(&server_one.asker(), TWO);
        shut_down(server_two);
        service.join().unwrap();
    }
}

#[test]
fn a_one_way_message_cannot_be_answered() {
    let cluster = Cluster::new(2);
    let [(one, _server_one), (two, server_two)] = cluster.start_all();
    one.outbox.send(Envelope::broadcast("news")).unwrap();
    let refused = server_two.asker().answer(&receive(&two), "echo");
    assert_matches!(refused, Err(AnswerError::NotAQuestion));
    assert_eq!(finish(server_two).stats.peer(ONE).unwrap().accepted, 0);
}

#[test]
fn an_unanswered_question_returns_the_reason() {
    let cluster = Cluster::new(2);
    let [(_one, server_one), (two, server_two)] =
        cluster.start_all_with(|builder| builder.max_message(1_000));
    let asker = server_one.asker();
    let error = |pid| asker.ask(pid, "you?", BOUND).unwrap_err().to_string();
    assert_eq!(error(THREE), "server 3 is not in the configuration of this server");
    assert_eq!(error(ONE), "server 1 cannot ask itself");
    let too_large = asker.ask(TWO, vec![0; 1_001], BOUND).unwrap_err();
    assert!(!too_large.may_have_run());
    let NoAnswer::Returned { pid: TWO, reason, .. } = too_large else { panic!("{too_large}") };
    assert_eq!(too_large.to_string(), format!("the question to peer 2 was returned: {reason}"));
    assert_matches!(reason, ReturnReason::TooLarge { limit: 1_000, .. });

    let ask = |asker: &Asker| {
        let asker = asker.clone();
        thread::spawn(move || asker.ask(TWO, "who leads?", BOUND))
    };
    let question = ask(&asker);
    assert!(receive(&two).is_question());
    shut_down(server_two);
    assert_matches!(question.join().unwrap(), Err(NoAnswer::PeerGone { .. }));

    // A question waits until its peer starts.
    let question = ask(&asker);
    let (two, _server_two) = cluster.start(TWO);
    assert!(receive(&two).is_question());
    shut_down(server_one);
    assert_matches!(question.join().unwrap(), Err(NoAnswer::Ended { may_have_run: true, .. }));
}

#[test]
fn a_crash_fails_the_open_call_and_the_next_process_gets_only_later_questions() {
    let cluster = Cluster::simulated(2);
    // The question stays unacknowledged, so it would be resent if it were an ordinary message.
    let [(_one, server_one), (_two, server_two)] =
        cluster.start_all_with(|builder| builder.inbox_capacity(0));
    let open_call = Call::start(&server_one, TWO, "before the crash");
    await_stats(&server_two, ONE, |peer| peer.received == 1);
    server_two.abort();
    let error = open_call.result().unwrap_err();
    assert_matches!(error, NoAnswer::PeerGone { pid: TWO, may_have_run: true, .. });
    let beginning = "peer 2 is unavailable; peer 2 at ";
    assert!(error.to_string().starts_with(beginning), "{error}");

    let later_call = call_absent_peer(&server_one);
    let (two, server_two) = cluster.start(TWO);
    let question = receive(&two);
    assert_eq!(question.msg, "are you there?");
    server_two.asker().answer(&question, "yes").unwrap();
    later_call.result().unwrap();
}

/// Starts a call to server 2, which is not running. Returns once a later call has waited in vain.
fn call_absent_peer(server: &Server) -> Call {
    let call = Call::start(server, TWO, "are you there?");
    let error = server.asker().ask(TWO, "impatient", Duration::from_millis(20)).unwrap_err();
    assert_matches!(error, NoAnswer::TimedOut { pid: TWO, may_have_run: false, .. });
    let beginning = "the call timed out before peer 2 took it; peer 2 at ";
    assert!(error.to_string().starts_with(beginning), "{error}");
    call
}

#[test]
fn a_call_that_fails_fast_waits_for_the_first_contact() {
    let cluster = Cluster::new(2);
    let (_one, server_one) = cluster.start(ONE);
    let (caller, results) = server_one.asker().fail_fast().calls();
    caller.start((), &[TWO], "pay 5", Duration::MAX);
    let (two, server_two) = cluster.start(TWO);
    server_two.asker().answer(&receive(&two), "paid").unwrap();
    assert_eq!(results.recv_timeout(BOUND).unwrap().1.unwrap().msg, "paid");
}

#[test]
fn a_call_fails_fast_once_its_peer_is_absent() {
    let builder = Cluster::simulated(2).builder(ONE).heartbeat(Duration::from_millis(10));
    let (_one, server_one) = start(builder.peer_timeout(Duration::from_millis(50)));
    let error = server_one.asker().fail_fast().ask(TWO, "pay 5", BOUND).unwrap_err();
    assert_matches!(error, NoAnswer::PeerGone { may_have_run: false, diagnosis: Some(_), .. });
}

#[test]
fn an_error_says_that_the_peer_drains() {
    let [(_one, server_one), (_two, server_two)] = Cluster::simulated(2).start_all();
    server_two.drain(BOUND);
    await_stats(&server_one, TWO, |peer| peer.draining);
    let ask = || server_one.asker().ask(TWO, "pay 5", Duration::from_millis(1)).unwrap_err();
    wait_until(|| ask().to_string().contains("drains"));
    assert_eq!(server_one.diagnose(TWO), None);
}

#[test]
fn an_error_says_that_the_peer_has_dropped_its_outboxes() {
    let [(_one, server_one), (two, _server_two)] = Cluster::simulated(2).start_all();
    let call = Call::start(&server_one, TWO, "pay 5");
    receive(&two);
    drop(two.outbox);
    let error = call.result().unwrap_err();
    assert!(error.to_string().contains("has dropped all its outboxes"), "{error}");
}

#[test]
fn a_call_stops_waiting_for_an_absent_peer_that_is_removed() {
    let cluster = Cluster::simulated(2);
    let (_mailbox, server) = cluster.start(ONE);
    let call = call_absent_peer(&server);
    server.reconfigure(&cluster.only(&[ONE])).unwrap();
    let error = call.result().unwrap_err();
    assert_matches!(error, NoAnswer::NoSuchPeer { pid: TWO, .. });
}

#[test]
fn a_call_stops_waiting_for_an_absent_peer_at_a_shutdown() {
    let (_mailbox, server) = Cluster::simulated(2).start(ONE);
    let call = call_absent_peer(&server);
    shut_down(server);
    let error = call.result().unwrap_err();
    assert_matches!(error, NoAnswer::Ended { may_have_run: false, .. });
}

#[test]
fn a_large_reply_in_a_further_outbox_goes_to_the_asker_and_not_to_the_inbox() {
    let [(one, server_one), (two, server_two)] = Cluster::simulated(2).start_all();
    let call = Call::start(&server_one, TWO, "all rows");
    let further = server_two.outbox_to(ONE).unwrap();
    further.send(receive(&two).reply(vec![0; 2 << 20])).unwrap();
    further.send(Envelope::to(ONE, "news")).unwrap();
    assert_eq!(call.result().unwrap().msg.len(), 2 << 20);
    assert_eq!(receive(&one).msg, "news");
}

#[test]
fn an_answer_that_either_server_finds_too_large_is_refused() {
    for (limit_one, limit_two) in [(1_000, 2_000), (2_000, 1_000)] {
        let cluster = Cluster::new(2);
        let (_one, server_one) = start(cluster.builder(ONE).max_message(limit_one));
        let (two, server_two) = start(cluster.builder(TWO).max_message(limit_two));
        let asker = server_one.asker();
        let asking = thread::spawn(move || asker.ask(TWO, "all rows", BOUND));
        let question = receive(&two);
        let refused = server_two.asker().answer(&question, vec![0; 1_001]);
        assert_matches!(refused, Err(AnswerError::TooLarge { limit: 1_000, .. }));
        server_two.asker().answer(&question, "too many rows").unwrap();
        assert_eq!(asking.join().unwrap().unwrap().msg, "too many rows");
    }
}

#[test]
fn typed_questions_get_typed_answers() {
    let cluster = Cluster::new(2);
    let [(_one, server_one), (two, server_two)] = cluster.start_all();
    let asker = server_one.asker();
    let answerer = server_two.asker();
    let serving = thread::spawn(move || {
        let question = receive(&two);
        let numbers: Vec<u32> = question.parse_json().unwrap();
        answerer.answer_json(&question, &numbers.iter().sum::<u32>()).unwrap();
        two.outbox.send(receive(&two).reply_json("no number").unwrap()).unwrap();
        two
    });
    assert_eq!(asker.ask_json::<u32>(TWO, &[1, 2, 3], BOUND).unwrap(), 6);
    let wrong_type = asker.ask_json::<u32>(TWO, &[4], BOUND);
    assert_matches!(wrong_type, Err(AskError::Decode(_)));
    let nobody = asker.ask_json::<u32>(THREE, &[5], BOUND);
    assert_matches!(nobody, Err(AskError::NoAnswer(NoAnswer::NoSuchPeer { .. })));
    serving.join().unwrap();
}

#[test]
fn a_returned_answer_is_printed_without_the_id_that_the_library_gave_it() {
    let cluster = Cluster::simulated(2);
    let [(_one, client), (two, service)] = cluster.start_all();
    let _call = Call::start(&client, TWO, "who leads?");
    let question = receive(&two);
    cluster.network().cut(ONE, TWO);
    service.asker().answer(&question, "I do").unwrap();
    await_stats(&service, ONE, |peer| peer.accepted == 1);
    client.abort();
    cluster.network().heal();
    let _restarted = cluster.start(ONE);

    let event = await_event(&service, |event| matches!(event, Event::Returned { .. }));
    let reason = ReturnReason::Restarted;
    assert_eq!(
        event.to_string(),
        format!("an answer to peer 1 was returned to the sender: {reason}")
    );
}
