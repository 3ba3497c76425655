//! Calls to a peer that reads nothing, so that the outbox for its questions is full.

use std::assert_matches;
use std::time::Duration;

use harness::{BOUND, within_bound};
use raft_cluster::{Builder, Envelope, Event, NoAnswer, Server};

use crate::support::{
    Call, Cluster, ONE, THREE, TWO, await_event, receive, shut_down, try_shut_down,
};

const WINDOW_BYTES: usize = 1_000;

fn without_queues(builder: Builder) -> Builder {
    builder.inbox_capacity(0).outbox_capacity(0).window(WINDOW_BYTES).linger(Duration::ZERO)
}

/// Starts three calls to server 2. One question fills the send window, the output thread holds
/// another one, and the third waits for space in the outbox.
fn fill_outbox(server: &Server) -> [Call; 3] {
    let calls = [1, 2, 3].map(|byte| Call::start(server, TWO, vec![byte; WINDOW_BYTES]));
    await_event(server, |event| matches!(event, Event::Stalled { peer: TWO, .. }));
    calls
}

/// Waits until the calls have failed. Only the one in the send window may have run.
#[track_caller]
fn expect_failures(calls: [Call; 3], is_expected: fn(&NoAnswer) -> bool) {
    let errors = calls.map(|call| call.result().unwrap_err());
    assert!(errors.iter().all(is_expected), "{errors:?}");
    assert_eq!(errors.iter().filter(|error| error.may_have_run()).count(), 1, "{errors:?}");
}

#[test]
fn a_call_times_out_at_a_full_outbox() {
    let [(_one, server_one), _two] = Cluster::simulated(2).start_all_with(without_queues);
    let _calls = fill_outbox(&server_one);
    let asker = server_one.asker();
    let timeout = Duration::from_millis(10);
    let result = within_bound("the call times out", move || asker.ask(TWO, "pay 5", timeout));
    assert_matches!(result, Err(NoAnswer::TimedOut { may_have_run: false, .. }));
}

#[test]
fn a_stuck_peer_delays_neither_questions_to_others_nor_answers_to_itself() {
    let [(one, server_one), (_two, server_two), (three, server_three)] =
        Cluster::simulated(3).start_all_with(without_queues);
    let _calls = fill_outbox(&server_one);
    // Five further outboxes take all remaining streams. The second message blocks each outbox.
    let further = (0..5).map(|_| server_one.outbox_to(TWO).unwrap());
    for outbox in further.chain([one.outbox.clone()]) {
        for _ in 0..2 {
            outbox.send_timeout(Envelope::to(TWO, vec![0; WINDOW_BYTES]), BOUND).unwrap();
        }
    }

    let to_other_peer = Call::start(&server_one, THREE, "ready?");
    server_three.asker().answer(&receive(&three), "yes").unwrap();
    to_other_peer.result().unwrap();

    let from_stuck_peer = Call::start(&server_two, ONE, "ready?");
    server_one.asker().answer(&receive(&one), "yes").unwrap();
    from_stuck_peer.result().unwrap();
}

#[test]
fn blocked_calls_survive_a_graceful_restart_of_their_peer() {
    let cluster = Cluster::simulated(2);
    let [(_one, server_one), (_two, server_two)] =
        cluster.start_all_with(|builder| without_queues(builder).linger(BOUND));
    let calls = fill_outbox(&server_one);
    server_two.drain(BOUND);
    try_shut_down(server_two).unwrap();

    let (two, server_two) = cluster.start(TWO);
    for _ in &calls {
        let question = receive(&two);
        server_two.asker().answer(&question, question.msg.clone()).unwrap();
    }
    assert_eq!(calls.map(|call| call.result().unwrap().msg[0]), [1, 2, 3]);
}

#[test]
fn blocked_calls_fail_when_their_peer_is_removed() {
    let cluster = Cluster::simulated(2);
    let [(_one, server_one), _two] = cluster.start_all_with(without_queues);
    let calls = fill_outbox(&server_one);
    server_one.reconfigure(&cluster.only(&[ONE])).unwrap();
    expect_failures(calls, |error| {
        matches!(error, NoAnswer::PeerGone { .. } | NoAnswer::NoSuchPeer { .. })
    });
}

#[test]
fn blocked_calls_fail_when_a_message_arrives_for_a_dropped_inbox() {
    let [(one, server_one), (two, _server_two)] =
        Cluster::simulated(2).start_all_with(without_queues);
    let calls = fill_outbox(&server_one);
    drop(one.inbox);
    two.outbox.send(Envelope::to(ONE, "news")).unwrap();
    expect_failures(calls, |error| matches!(error, NoAnswer::Ended { .. }));
}

#[test]
fn blocked_calls_fail_at_a_shutdown_and_are_no_loss() {
    let [(_one, server_one), _two] = Cluster::simulated(2).start_all_with(without_queues);
    let calls = fill_outbox(&server_one);
    assert_eq!(shut_down(server_one).losses, []);
    for result in calls.map(Call::result) {
        assert_matches!(result, Err(NoAnswer::Ended { .. }));
    }
}
