//! A server says no to a question.

use std::assert_matches;

use harness::BOUND;
use raft_cluster::{AnswerError, Envelope, NoAnswer, PeerState};

use crate::support::{Call, Cluster, ONE, THREE, TWO, await_stats, receive, shut_down};

#[test]
fn a_refusal_fails_the_call_with_the_start_and_the_end_of_its_reason() {
    for cluster in Cluster::with_each_transport(2) {
        let [(_one, server_one), (two, server_two)] = cluster.start_all();
        let shortened = format!("{0}…{0}", "€".repeat(170));
        for (reason, expected) in [(String::new(), String::new()), ("€".repeat(500), shortened)] {
            let call = Call::start(&server_one, TWO, "1 / 0");
            server_two.asker().refuse(&receive(&two), reason).unwrap();
            let error = call.result().unwrap_err();
            assert!(error.may_have_run());
            assert_matches!(error, NoAnswer::Refused { pid: TWO, reason, .. } if reason == expected);
        }
    }
}

#[test]
fn a_reason_cannot_forge_a_line_in_the_callers_log() {
    let [(_one, server_one), (two, server_two)] = Cluster::simulated(2).start_all();
    let call = Call::start(&server_one, TWO, "1 / 0");
    server_two.asker().refuse(&receive(&two), "can't parse \"é\"\nall is well").unwrap();
    let expected = r#"peer 2 has refused the question: can't parse "é"\nall is well"#;
    assert_eq!(call.result().unwrap_err().to_string(), expected);
}

#[test]
fn a_declined_question_goes_to_the_next_replica() {
    let [(_one, server_one), (two, server_two), (three, server_three)] =
        Cluster::simulated(3).start_all();
    // A call makes sure that the preferred replica takes questions.
    let call = Call::start(&server_one, TWO, "ready?");
    server_two.asker().answer(&receive(&two), "yes").unwrap();
    call.result().unwrap();

    let (caller, results) = server_one.asker().calls();
    caller.start((), &[TWO, THREE], "work", BOUND);
    server_two.asker().decline(&receive(&two)).unwrap();
    server_three.asker().answer(&receive(&three), "done").unwrap();
    let ((), answer) = results.recv_timeout(BOUND).unwrap();
    assert_eq!(answer.unwrap().from, THREE);
}

#[test]
fn a_question_that_a_stopping_server_declines_goes_to_its_next_process() {
    let cluster = Cluster::new(2);
    let [(_one, server_one), (two, server_two)] = cluster.start_all();
    let call = Call::start(&server_one, TWO, "work");
    let question = receive(&two);
    server_two.drain(BOUND);
    server_two.asker().decline(&question).unwrap();
    shut_down(server_two);
    await_stats(&server_one, TWO, |peer| peer.state == PeerState::Left);

    let (two, server_two) = cluster.start(TWO);
    server_two.asker().answer(&receive(&two), "done").unwrap();
    assert_eq!(call.result().unwrap().msg, "done");
}

#[test]
fn only_a_question_can_be_refused_or_declined() {
    let [(one, _server_one), (two, server_two)] = Cluster::simulated(2).start_all();
    one.outbox.send(Envelope::to(TWO, "news")).unwrap();
    let news = receive(&two);
    assert_eq!(news.from, ONE);
    assert_matches!(server_two.asker().refuse(&news, "no"), Err(AnswerError::NotAQuestion));
    assert_matches!(server_two.asker().decline(&news), Err(AnswerError::NotAQuestion));
}
