//! Tests the table of calls without a server. Each test does the work of the input and output
//! threads itself.

use std::assert_matches;

use crossbeam_channel::{Receiver, bounded, unbounded};

use super::*;
use crate::event::ReturnReason;
use crate::id::Incarnation;
use crate::no_answer::NoAnswer;
use crate::tests::fixtures::{OWN, PEER, VirtualClock, at, ms, process};
use crate::threads::channels::output_request::OutputRequest;
use crate::threads::stop::drain::PEER_RESTART_TIME;

const MAX_IN_FLIGHT: usize = CallLimits::DEFAULT.max_in_flight;
const BUDGET: usize = CallLimits::DEFAULT.work_budget;
const OTHER: Pid = Pid::new(3);
const FIRST: Incarnation = Incarnation::of(process(1));
const SECOND: Incarnation = Incarnation::of(process(2));
const TIMEOUT: Duration = Duration::from_secs(1);
const GONE_UNRUN: NoAnswer = NoAnswer::PeerGone { pid: PEER, diagnosis: None, may_have_run: false };

/// A table of calls whose peers share one outbox, which the table treats as full at two questions.
/// The first process of `PEER` is up.
struct Bench {
    call_table: Arc<SharedCallTable>,
    clock: VirtualClock,
    outbox: Receiver<Envelope>,
    requests: Receiver<OutputRequest>,
    /// The `OnAbsence` with which `start` and `ask` begin their calls.
    on_absence: OnAbsence,
}

impl Bench {
    fn new() -> Self {
        let clock = VirtualClock::new(at(0));
        let (sender, outbox) = unbounded();
        let (wake, requests) = unbounded();
        let open_outbox = move |_| sender.clone();
        let table = CallTable::new(
            OWN,
            &[PEER, OTHER],
            u32::MAX,
            2,
            CallLimits::DEFAULT,
            wake,
            open_outbox,
        );
        let call_table = SharedCallTable::new(table, Arc::new(clock.clone()), Arc::default());
        let bench = Self { call_table, clock, outbox, requests, on_absence: OnAbsence::Wait };
        bench.bring_up(PEER, FIRST);
        bench
    }

    fn table(&self) -> CallTableGuard<'_> {
        self.call_table.lock()
    }

    fn bring_up(&self, peer: Pid, process: Incarnation) {
        self.table().handle_peer_up(peer, process);
        self.table().set_confirmed(peer, Some(process));
    }

    fn start(
        &self,
        set: Option<CallSetId>,
        peers: &[Pid],
        msg: String,
    ) -> (CallId, Receiver<CallResult>) {
        let (sender, result) = bounded(1);
        let on_result = move |result| drop(sender.send(result));
        (self.call_table.start(set, peers, self.on_absence, msg.into(), TIMEOUT, on_result), result)
    }

    fn ask(&self, peers: &[Pid]) -> Receiver<CallResult> {
        self.start(None, peers, "pay 5".into()).1
    }

    /// Empties the outbox, and returns the questions that may leave.
    fn send(&self) -> Vec<Envelope> {
        self.outbox.try_iter().filter(|question| self.call_table.release(question)).collect()
    }

    #[track_caller]
    fn send_one(&self) -> Envelope {
        let [question] = self.send().try_into().expect("exactly one question leaves");
        question
    }

    fn receive(&self, from: Pid, answer: Envelope) {
        self.table().handle_answer(Envelope { from, ..answer });
    }

    fn decline(&self, from: Pid, question: &Envelope) {
        self.receive(from, refusal::reply(question, refusal::DECLINED));
    }
}

#[track_caller]
fn error(result: &Receiver<CallResult>) -> NoAnswer {
    result.try_recv().expect("the call has ended").unwrap_err()
}

/// The peer seems to go down while the question is still in the outbox. When the same process is
/// back, as after a partition, the call puts a second copy into the outbox. If both copies were
/// sent, that process could run the question twice.
#[test]
fn only_the_last_copy_of_a_repeated_question_leaves_the_outbox() {
    let bench = Bench::new();
    let _result = bench.ask(&[PEER]);
    bench.table().handle_peer_gone(PEER);
    bench.bring_up(PEER, FIRST);
    assert_eq!(bench.outbox.len(), 2);
    bench.send_one();
}

#[test]
fn a_question_that_times_out_in_its_outbox_never_runs() {
    let bench = Bench::new();
    let (call, result) = bench.start(None, &[PEER], "pay 5".into());
    bench.table().time_out(call);
    assert!(!error(&result).may_have_run());
    assert_eq!(bench.send(), []);
}

#[test]
fn a_question_that_is_dropped_from_its_outbox_counts_as_expired_only_after_its_timeout() {
    for (now, expired) in [(at(1_000), 0), (at(1_001), 1)] {
        let bench = Bench::new();
        let _result = bench.ask(&[PEER]);
        bench.table().handle_peer_gone(PEER);
        bench.clock.set(now);
        assert_eq!(bench.send(), []);
        assert_eq!(bench.call_table.counters.snapshot(now).expired_questions, expired);
    }
}

#[test]
fn a_call_that_outlasts_all_numbers_keeps_its_own() {
    let bench = Bench::new();
    let old_call = bench.ask(&[PEER]);
    let old_question = bench.send_one();
    // Pretend that 2^31 further calls were made, so that the counter has wrapped around to the
    // number of the old question.
    bench.table().next_number = QuestionId::of(&old_question).number;
    let new_call = bench.ask(&[PEER]);

    bench.receive(PEER, old_question.reply("done"));
    assert_eq!(old_call.try_recv().unwrap().unwrap().msg, "done");
    assert!(new_call.is_empty());
}

/// `InboxClosed` does not prove that the question is unread. The peer may have read it, and then
/// removed this server from its configuration, which also causes `InboxClosed`.
#[test]
fn a_question_that_returns_from_a_closed_inbox_may_have_run() {
    let bench = Bench::new();
    let result = bench.ask(&[PEER]);
    let question = bench.send_one();
    bench.table().return_to_asker(PEER, &question, ReturnReason::InboxClosed);
    assert!(error(&result).may_have_run());
}

/// The output thread reports that a process has stopped, and the input thread that its successor is
/// up. The output thread can lag behind, so the two reports can come in the wrong order.
#[test]
fn a_late_report_of_a_stop_leaves_the_questions_to_the_successor_open() {
    let bench = Bench::new();
    bench.bring_up(PEER, SECOND);
    let result = bench.ask(&[PEER]);
    bench.table().handle_peer_stopping(PEER, FIRST, &[]);
    bench.table().handle_peer_stopped(PEER, FIRST);
    assert!(result.is_empty());
    assert_eq!(bench.send_one().bound_to, SECOND);
}

#[test]
fn a_call_does_not_wait_for_the_restart_of_a_peer_that_has_finished() {
    let bench = Bench::new();
    let result = bench.ask(&[PEER]);
    bench.table().handle_peer_left_for_good(PEER, FIRST);
    assert_eq!(error(&result), GONE_UNRUN);
}

#[test]
fn a_call_that_waits_for_another_replica_asks_the_next_process_of_a_skipped_one() {
    let bench = Bench::new();
    let _result = bench.ask(&[PEER, OTHER]);
    bench.table().handle_peer_left_for_good(PEER, FIRST);
    assert_eq!(bench.send(), []);
    bench.bring_up(PEER, SECOND);
    assert_eq!(bench.send_one().bound_to, SECOND);
}

#[test]
fn a_declined_question_goes_to_each_other_process_but_never_to_the_same() {
    let bench = Bench::new();
    bench.bring_up(OTHER, FIRST);
    let result = bench.ask(&[PEER, OTHER]);
    for peer in [PEER, OTHER] {
        let question = bench.send_one();
        assert_eq!(question.to, peer.into());
        bench.decline(peer, &question);
    }
    assert_eq!(bench.send(), []);
    assert!(result.is_empty());
    bench.bring_up(PEER, SECOND);
    assert_eq!(bench.send_one().bound_to, SECOND);
}

#[test]
fn a_call_fails_if_the_process_that_declines_it_finishes_before_or_afterwards() {
    for finishes_first in [false, true] {
        let bench = Bench::new();
        let result = bench.ask(&[PEER]);
        let question = bench.send_one();
        if finishes_first {
            bench.table().handle_peer_inbox_closed(PEER, FIRST, &[]);
        }
        bench.decline(PEER, &question);
        bench.table().handle_peer_inbox_closed(PEER, FIRST, &[]);
        assert_matches!(error(&result), NoAnswer::PeerGone { pid: PEER, may_have_run: false, .. });
    }
}

/// Lets [`PEER_RESTART_TIME`] pass in this server's drain while `PEER` is up, and then reports the
/// peer as gone. Returns whether a new call waits for the peer to restart.
fn stop_waits_for_restart(bench: &Bench) -> bool {
    bench.table().advance_absences(PEER_RESTART_TIME);
    bench.table().handle_peer_gone(PEER);
    bench.ask(&[PEER]).is_empty()
}

fn time_out_call(bench: &Bench) {
    let (call, _) = bench.start(None, &[PEER], "ping".into());
    bench.send_one();
    bench.table().time_out(call);
}

#[test]
fn only_a_timeout_within_a_stop_counts_as_an_absence() {
    for is_stopping in [false, true] {
        let bench = Bench::new();
        if is_stopping {
            bench.table().advance_absences(ms(100));
        }
        time_out_call(&bench);
        assert_eq!(stop_waits_for_restart(&bench), !is_stopping);
    }
}

#[test]
fn a_call_that_finds_its_peer_gone_prolongs_the_absence_in_a_stop_unless_it_fails_fast() {
    for on_absence in [OnAbsence::Wait, OnAbsence::Fail] {
        let mut bench = Bench::new();
        bench.table().advance_absences(ms(100));
        bench.on_absence = on_absence;
        bench.table().handle_peer_gone(PEER);
        let result = bench.ask(&[PEER]);
        bench.table().advance_absences(PEER_RESTART_TIME);
        assert_matches!(error(&result), NoAnswer::PeerGone { .. });

        bench.bring_up(PEER, SECOND);
        bench.on_absence = OnAbsence::Wait;
        assert_eq!(stop_waits_for_restart(&bench), on_absence == OnAbsence::Fail);
    }
}

#[test]
fn an_answer_or_a_refusal_ends_the_absence_of_an_unresponsive_peer() {
    let answer = |question: &Envelope| question.reply("pong");
    let refuse = |question: &Envelope| refusal::reply(question, "no".into());
    for respond in [answer, refuse] {
        let bench = Bench::new();
        bench.table().advance_absences(ms(100));
        time_out_call(&bench);
        let result = bench.ask(&[PEER]);
        let response = respond(&bench.send_one());
        bench.table().handle_answer(Envelope { from: PEER, ..response });
        assert!(!result.is_empty());
        assert!(stop_waits_for_restart(&bench));
    }
}

#[test]
fn a_refusal_ends_a_call_that_has_other_candidates() {
    let bench = Bench::new();
    bench.bring_up(OTHER, FIRST);
    let result = bench.ask(&[PEER, OTHER]);
    let refusal = refusal::reply(&bench.send_one(), "x".repeat(2_000).into());
    bench.receive(PEER, refusal);
    assert_eq!(error(&result), NoAnswer::Refused { pid: PEER, reason: "x".repeat(1_024) });
    assert_eq!(bench.send(), []);
}

#[test]
fn only_the_questions_of_sets_wait_for_earlier_answers_and_they_keep_their_order() {
    let bench = Bench::new();
    let set = bench.table().open_set();
    for number in 0..MAX_IN_FLIGHT + 2 {
        bench.start(Some(set), &[PEER], number.to_string());
    }
    let sent = bench.send();
    let expected = (0..MAX_IN_FLIGHT).map(|number| number.to_string());
    assert!(sent.iter().map(|question| question.msg.clone()).eq(expected));

    let _result = bench.ask(&[PEER]);
    assert_eq!(bench.send_one().msg, "pay 5");
    bench.receive(PEER, sent[7].reply("done"));
    assert_eq!(bench.send_one().msg, MAX_IN_FLIGHT.to_string());
}

#[test]
fn an_abandoned_set_sends_nothing_more_and_leaves_the_others_alone() {
    let bench = Bench::new();
    let abandoned = bench.table().open_set();
    let kept = bench.table().open_set();
    for peer in [PEER, PEER, PEER, OTHER] {
        bench.start(Some(abandoned), &[peer], "abandoned".into());
    }
    bench.start(Some(kept), &[PEER], "kept".into());
    bench.call_table.abandon(abandoned);
    bench.start(Some(abandoned), &[PEER], "too late".into());
    bench.bring_up(OTHER, FIRST);
    assert_eq!(bench.send_one().msg, "kept");
    assert_eq!(bench.table().open_calls().len(), 1);
}

#[test]
fn only_a_call_that_times_out_first_wakes_the_output_thread() {
    let bench = Bench::new();
    let set = bench.table().open_set();
    let (_, first) = bench.start(Some(set), &[OTHER], "first".into());
    assert_matches!(bench.requests.try_recv(), Ok(OutputRequest::TimeOutCalls));
    assert_eq!(bench.table().handle_timeout(at(0)), at(0) + TIMEOUT);

    bench.clock.set(at(1));
    let (_, second) = bench.start(Some(set), &[OTHER], "second".into());
    assert!(bench.requests.is_empty());
    assert_eq!(bench.table().handle_timeout(at(0) + TIMEOUT), at(0) + TIMEOUT + ms(1));
    let timed_out = NoAnswer::TimedOut { pid: OTHER, diagnosis: None, may_have_run: false };
    assert_eq!(error(&first), timed_out);
    assert!(second.is_empty());
}

/// Starts `count` calls in a new set. Returns the set, and the questions that have left the outbox.
fn start_many(bench: &Bench, count: usize, peers: &[Pid]) -> (CallSetId, Vec<Envelope>) {
    let set = bench.table().open_set();
    for number in 0..count {
        bench.start(Some(set), peers, number.to_string());
    }
    (set, bench.send())
}

#[test]
fn blocked_calls_turn_to_a_preferred_replica_that_comes_up() {
    let bench = Bench::new();
    start_many(&bench, MAX_IN_FLIGHT + 1, &[OTHER, PEER]);
    bench.bring_up(OTHER, FIRST);
    assert_eq!(bench.send_one().to, OTHER.into());
}

#[test]
fn blocked_calls_leave_a_replica_that_drains() {
    let bench = Bench::new();
    bench.bring_up(OTHER, FIRST);
    start_many(&bench, MAX_IN_FLIGHT + 1, &[PEER, OTHER]);
    // `PEER` has read all its questions, so they stay in flight, and it has no free capacity. The
    // one blocked call must still be woken, and turn to `OTHER`.
    bench.table().handle_peer_stopping(PEER, FIRST, &[]);
    assert_eq!(bench.send_one().to, OTHER.into());
}

#[test]
fn blocked_and_new_calls_leave_a_replica_whose_inbox_is_closed() {
    let bench = Bench::new();
    bench.bring_up(OTHER, FIRST);
    let (set, _) = start_many(&bench, MAX_IN_FLIGHT + 1, &[PEER, OTHER]);
    bench.table().handle_peer_inbox_closed(PEER, FIRST, &[]);
    assert_eq!(bench.send_one().to, OTHER.into());
    let (_, result) = bench.start(Some(set), &[PEER], "late".into());
    let reason = ReturnReason::InboxClosed;
    assert_eq!(error(&result), NoAnswer::Returned { pid: PEER, reason, may_have_run: false });
}

/// The peer does not know that a call was abandoned, and still needs space for the answer. The
/// question therefore keeps counting towards the limit on questions in flight.
#[test]
fn abandoned_questions_stay_in_flight_until_they_are_answered_but_are_never_repeated() {
    let bench = Bench::new();
    bench.bring_up(OTHER, FIRST);
    let (set, sent) = start_many(&bench, BUDGET * 2 + 1, &[PEER, OTHER]);
    bench.call_table.abandon(set);
    assert_eq!(bench.table().open_calls().len(), 0);
    assert_eq!(start_many(&bench, 5, &[PEER]).1, []);

    bench.receive(PEER, sent[0].reply("too late"));
    assert_eq!(bench.send_one().msg, "0");
    bench.decline(PEER, &sent[1]);
    assert_eq!(bench.send_one().to, PEER.into());
}

#[test]
fn many_calls_fail_and_time_out_in_several_steps() {
    let bench = Bench::new();
    let count = || bench.table().open_calls().len();
    start_many(&bench, BUDGET * 3, &[OTHER]);
    bench.table().handle_timeout(at(0));
    bench.requests.try_iter().count();
    bench.table().remove(OTHER);
    assert_matches!(bench.requests.try_recv(), Ok(OutputRequest::TimeOutCalls));
    // Each `count()` locks the table, and unlocking it fails another `BUDGET` calls.
    assert_eq!([count(), count(), count()], [BUDGET * 2, BUDGET, 0]);

    start_many(&bench, BUDGET + 1, &[PEER]);
    assert_eq!(bench.table().handle_timeout(at(5_000)), at(0) + TIMEOUT);
    assert_eq!(count(), 1);
}

fn messages(questions: &[Envelope]) -> Vec<&str> {
    questions.iter().map(|question| str::from_utf8(&question.msg).unwrap()).collect()
}

#[test]
fn waiting_calls_go_on_if_their_peer_is_removed_and_added_again() {
    let bench = Bench::new();
    start_many(&bench, BUDGET * 5, &[PEER]);
    bench.table().remove(PEER);
    bench.table().add(PEER);
    bench.bring_up(PEER, FIRST);
    assert_eq!(bench.send().len(), MAX_IN_FLIGHT);
}

#[test]
fn the_questions_of_all_sets_keep_their_order_beside_a_backlog() {
    let bench = Bench::new();
    bench.table().handle_peer_gone(PEER);
    start_many(&bench, BUDGET * 5, &[OTHER]);
    let sets = [(); 3].map(|()| bench.table().open_set());
    for number in 0..8 {
        if number == 6 {
            bench.bring_up(PEER, FIRST);
        }
        bench.start(Some(sets[2 - number % 3]), &[PEER], number.to_string());
    }
    assert_eq!(messages(&bench.send()), ["0", "1", "2", "3", "4", "5", "6", "7"]);
}

#[test]
fn a_new_call_does_not_overtake_one_that_has_yet_to_be_scheduled() {
    let bench = Bench::new();
    bench.table().handle_peer_gone(PEER);
    let (set, _) = start_many(&bench, BUDGET * 5, &[OTHER]);
    bench.start(Some(set), &[PEER], "older".into());
    // Removing `OTHER` fails its calls. That uses up the work budget for the next few times that
    // the table is locked, so "older" is not scheduled yet.
    bench.table().remove(OTHER);
    bench.bring_up(PEER, FIRST);
    bench.start(Some(set), &[PEER], "newer".into());
    while !bench.table().is_idle() {}
    assert_eq!(messages(&bench.send()), ["older", "newer"]);
}

#[test]
fn no_question_leaves_after_the_end_even_if_a_peer_comes_up() {
    let bench = Bench::new();
    bench.table().end(CallsEndCause::Stopped);
    bench.bring_up(PEER, SECOND);
    assert_eq!(error(&bench.ask(&[PEER])), CallsEndCause::Stopped.error(false));
    assert_eq!(bench.send(), []);
}

#[test]
fn a_new_call_does_not_take_the_space_of_a_question_that_is_just_leaving() {
    let bench = Bench::new();
    let set = bench.table().open_set();
    for msg in ["0", "1", "2"] {
        bench.start(Some(set), &[PEER], msg.into());
    }
    let leaving = bench.outbox.recv().unwrap();
    bench.start(Some(set), &[PEER, OTHER], "3".into());
    assert!(bench.call_table.release(&leaving));
    assert_eq!(messages(&bench.send()), ["1", "2", "3"]);
}

#[test]
fn a_process_that_is_added_again_is_asked_again_unless_it_has_declined() {
    let bench = Bench::new();
    let _declined = bench.start(None, &[PEER, OTHER], "declined".into());
    bench.decline(PEER, &bench.send_one());
    let _unsent = bench.start(None, &[PEER, OTHER], "unsent".into());
    bench.table().remove(PEER);
    bench.table().add(PEER);
    bench.bring_up(PEER, FIRST);
    assert_eq!(bench.send_one().msg, "unsent");
}

#[test]
fn a_call_that_fails_fast_tries_each_ready_peer_but_waits_for_no_successor() {
    let bench = Bench { on_absence: OnAbsence::Fail, ..Bench::new() };
    bench.bring_up(OTHER, FIRST);
    let result = bench.ask(&[OTHER, PEER]);
    bench.decline(OTHER, &bench.send_one());
    let unread = bench.send();
    assert!(result.is_empty());
    bench.table().handle_peer_stopping(PEER, FIRST, &unread);
    assert!(error(&result).to_string().contains("peer 2 drains"));
}

#[test]
fn a_call_that_fails_fast_waits_for_capacity_but_not_behind_a_call_that_waits_for_its_peer() {
    let mut bench = Bench::new();
    let (set, _) = start_many(&bench, MAX_IN_FLIGHT + 1, &[PEER]);
    bench.on_absence = OnAbsence::Fail;
    let (_, result) = bench.start(Some(set), &[PEER], "pay 5".into());
    assert!(result.is_empty());
    bench.table().handle_peer_gone(PEER);
    assert_eq!(error(&result), GONE_UNRUN);
    assert_eq!(bench.table().open_calls().len(), 1);
}

#[test]
fn a_call_that_fails_fast_waits_for_a_new_peer_until_it_is_absent() {
    let bench = Bench { on_absence: OnAbsence::Fail, ..Bench::new() };
    let result = bench.ask(&[OTHER]);
    assert!(result.is_empty());
    bench.table().handle_peer_away(OTHER);
    assert_matches!(error(&result), NoAnswer::PeerGone { pid: OTHER, may_have_run: false, .. });

    bench.table().remove(OTHER);
    bench.table().add(OTHER);
    let _result = bench.ask(&[OTHER]);
    bench.bring_up(OTHER, FIRST);
    assert_eq!(bench.send_one().to, OTHER.into());
}

/// The application may start a call as soon as it sees `Event::Up`, which can come before the peer
/// has confirmed that it hears this server.
#[test]
fn a_call_that_fails_fast_waits_until_a_restarted_peer_confirms_that_it_hears_this_server() {
    let bench = Bench { on_absence: OnAbsence::Fail, ..Bench::new() };
    bench.table().handle_peer_gone(PEER);
    bench.table().handle_peer_up(PEER, SECOND);
    let _result = bench.ask(&[PEER]);
    assert_eq!(bench.send(), []);
    bench.table().set_confirmed(PEER, Some(SECOND));
    assert_eq!(bench.send_one().bound_to, SECOND);
}

#[test]
fn an_error_says_that_the_peer_has_declined_the_question() {
    for on_absence in [OnAbsence::Wait, OnAbsence::Fail] {
        let bench = Bench { on_absence, ..Bench::new() };
        let (call, result) = bench.start(None, &[PEER], "pay 5".into());
        bench.decline(PEER, &bench.send_one());
        bench.table().time_out(call);
        let error = error(&result).to_string();
        assert!(error.ends_with("; peer 2 has declined the question"), "{error}");
    }
}

#[test]
fn an_error_names_the_replica_that_is_down_and_not_one_that_cannot_take_the_question() {
    let mishaps: [fn(&Bench); 2] = [
        |bench| {
            let question = bench.send_one();
            bench.table().return_to_asker(PEER, &question, ReturnReason::TooLarge { limit: 1 });
        },
        |bench| bench.table().remove(PEER),
    ];
    let timed_out = NoAnswer::TimedOut { pid: OTHER, diagnosis: None, may_have_run: false };
    let gone = NoAnswer::PeerGone { pid: OTHER, diagnosis: None, may_have_run: false };
    for mishap in mishaps {
        for (on_absence, expected) in [(OnAbsence::Wait, &timed_out), (OnAbsence::Fail, &gone)] {
            let bench = Bench { on_absence, ..Bench::new() };
            bench.table().handle_peer_gone(OTHER);
            let (call, result) = bench.start(None, &[PEER, OTHER], "pay 5".into());
            mishap(&bench);
            bench.table().time_out(call);
            assert_eq!(&error(&result), expected);
        }
    }
}
