//! Tests when the inbox ends, and when the input thread exits.

use super::*;
use crate::link::frame::{Acknowledgement, InboxState, ServerPhase};

#[test]
fn the_input_thread_ends_after_the_output_thread() {
    let mut bench = Bench::new(&Bounds::default());
    bench.waits(0);
    drop(bench.input_commands);
    assert_eq!(bench.input.turn(at(1)).unwrap(), InputStep::End);

    let mut bench = Bench::new(&Bounds::default());
    bench.put(1, Payload::HEARTBEAT);
    drop(bench.feedback);
    assert_eq!(bench.input.turn(at(1)).unwrap(), InputStep::End, "the output thread has ended");
}

/// The server has dropped its outboxes, and its last peer is then removed. The output thread passes
/// that change on to the input thread, and exits at once.
#[test]
fn a_change_is_applied_even_if_the_output_thread_exits_in_the_same_turn() {
    for peer_is_up in [false, true] {
        let mut bench = Bench::new(&Bounds::default());
        bench.end(Ending::Leave);
        // The input thread notices the output thread's exit when it sends feedback: either about a
        // new peer, or about a message to acknowledge.
        bench.put(1, Payload::HEARTBEAT);
        if peer_is_up {
            bench.turn(0);
            bench.put(1, batch(&["one"]));
            bench.turn(1);
        }

        let (done, completion) = crossbeam_channel::bounded(1);
        let change = ConfigChange {
            removed: vec![PEER],
            senders: Vec::new(),
            receivers: Vec::new(),
            rerouted: Vec::new(),
            keys: None,
            done,
        };
        let exit = move || {
            bench.input_commands.send(InputCommand::ConfigChange(change)).unwrap();
            drop(bench.feedback);
        };
        bench.interrupt.send(Box::new(exit)).unwrap();

        assert_eq!(bench.input.turn(at(100)).unwrap(), InputStep::End);
        assert_eq!(completion.try_recv(), Ok(()));
        assert!(!bench.input.is_inbox_open());
    }
}

#[test]
fn a_shutdown_closes_the_inbox_before_further_envelopes_enter() {
    let mut bench = Bench::new(&Bounds::default());
    bench.end(Ending::Shutdown);
    bench.put(1, batch(&["for the next process"]));
    bench.waits(0);
    assert_eq!(bench.inbox.try_recv(), Err(TryRecvError::Disconnected));
    assert_eq!(bench.input.outcome.cause, EndCause::Shutdown);
}

#[test]
fn the_idle_timeout_starts_when_the_last_outbox_ends() {
    let idle_timeout = Some(ms(2_000));
    let mut bench = Bench::new(&Bounds { idle_timeout, ..Bounds::default() });
    bench.put(1, batch(&["one"]));
    for second in 0..=10 {
        bench.put(2, Payload::HEARTBEAT);
        bench.waits(second * 900);
    }
    assert!(bench.input.is_inbox_open(), "the server has an outbox");
    bench.end(Ending::Leave);
    bench.waits(9_500);
    // A heartbeat does not restart the timeout.
    bench.put(2, Payload::HEARTBEAT);
    bench.waits(10_400);
    bench.waits(11_300);
    assert_eq!(bench.waits(11_499).timeout, Some(ms(1)));
    assert!(bench.input.is_inbox_open());
    bench.waits(11_500);
    assert!(!bench.input.is_inbox_open());
    assert_eq!(bench.input.outcome.cause, EndCause::Idle);
}

#[test]
fn each_envelope_restarts_the_idle_timeout() {
    let idle_timeout = Some(ms(2_000));
    let mut bench = Bench::new(&Bounds { idle_timeout, ..Bounds::default() });
    bench.end(Ending::Leave);
    bench.waits(0);
    bench.put(1, batch(&["one"]));
    for millis in [900, 1_800, 2_700, 2_899] {
        bench.waits(millis);
        assert!(bench.input.is_inbox_open(), "at {millis}");
    }
    bench.waits(2_900);
    assert!(!bench.input.is_inbox_open());
}

#[test]
fn the_idle_timeout_does_not_run_during_suspensions_or_while_envelopes_wait() {
    let idle_timeout = Some(ms(2_000));
    let mut bench = Bench::new(&Bounds { idle_timeout, inbox: 1, ..Bounds::default() });
    bench.end(Ending::Leave);
    bench.waits(0);
    bench.waits(60_000);
    bench.put(1, batch(&["one"]));
    bench.put(2, batch(&["two"]));
    for millis in [60_500, 61_500, 62_500, 63_500] {
        bench.waits(millis);
        assert!(bench.input.is_inbox_open(), "at {millis}");
    }
    assert_eq!(bench.inbox.recv().unwrap().msg, "one");
    bench.waits(63_600);
    assert_eq!(bench.inbox.recv().unwrap().msg, "two");
}

/// Runs a turn every half second from `start` on. Returns when the inbox ends, in milliseconds.
fn end_of_inbox(bench: &mut Bench, start: u64) -> u64 {
    for now in (start..start + 20_000).step_by(500) {
        bench.waits(now);
        if !bench.input.is_inbox_open() {
            return now;
        }
    }
    panic!("the inbox does not end");
}

fn leaving() -> Bench {
    let mut bench = Bench::new(&Bounds::default());
    bench.end(Ending::Leave);
    bench
}

fn in_phase(phase: ServerPhase, sequence: u64) -> FrameHeader {
    FrameHeader { phase, ..header(sequence) }
}

/// The peer timeout is 5 s, and the linger time 3 s.
#[test]
fn a_peer_that_is_absent_or_down_is_lost_after_the_linger_time() {
    let mut bench = leaving();
    assert_eq!(end_of_inbox(&mut bench, 0), 8_000);
    assert_eq!(bench.input.outcome.losses, [Loss::PeerLost { peer: PEER }]);

    let mut bench = leaving();
    bench.put(1, Payload::HEARTBEAT);
    assert_eq!(end_of_inbox(&mut bench, 500), 8_500);
    assert_eq!(bench.input.outcome.losses, [Loss::PeerLost { peer: PEER }]);
}

/// Returns the header of the last frame of a process that has shut down.
fn ended(sequence: u64) -> FrameHeader {
    let mut header = in_phase(ServerPhase::ShuttingDown, sequence);
    header.acknowledgement.inbox = InboxState::Ended;
    header
}

/// After its goodbye, the peer takes 2.5 s to exit, for example because it waits for a slow third
/// server. It cannot restart before then, so the linger time of 3 s must count from its exit.
#[test]
fn the_time_to_restart_begins_when_the_shutdown_of_a_peer_is_over() {
    let mut bench = leaving();
    bench.put_frame(in_phase(ServerPhase::ShuttingDown, 1), Payload::GOODBYE);
    for now in (0..2_500).step_by(500) {
        bench.waits(now);
    }
    bench.put_frame(ended(2), Payload::HEARTBEAT);
    assert_eq!(end_of_inbox(&mut bench, 2_500), 5_500);

    // The last frame is lost, so the peer falls silent instead.
    let mut bench = leaving();
    bench.put_frame(in_phase(ServerPhase::ShuttingDown, 1), Payload::GOODBYE);
    assert_eq!(end_of_inbox(&mut bench, 0), 8_000);
}

#[test]
fn a_peer_that_has_stopped_gets_the_linger_time_to_restart() {
    let stopped = || {
        let mut bench = leaving();
        bench.put_frame(in_phase(ServerPhase::ShuttingDown, 1), Payload::GOODBYE);
        bench.put_frame(ended(2), Payload::HEARTBEAT);
        bench.waits(0);
        bench
    };
    let mut bench = stopped();
    assert_eq!(end_of_inbox(&mut bench, 0), 3_000);
    assert_eq!(bench.input.outcome.losses, [Loss::PeerLost { peer: PEER }]);

    let mut bench = stopped();
    // This process was suspended for 100 s.
    assert_eq!(end_of_inbox(&mut bench, 100_000), 103_000);

    let mut bench = stopped();
    let restarted = FrameHeader { incarnation: process(9), ..in_phase(ServerPhase::Finished, 1) };
    bench.put_frame(restarted, Payload::GOODBYE);
    assert_eq!(end_of_inbox(&mut bench, 500), 500);
    assert_eq!(bench.input.outcome.losses, []);
}

#[test]
fn a_peer_that_crashes_and_finishes_in_its_next_process_is_no_loss() {
    let mut bench = leaving();
    bench.put(1, batch(&["one"]));
    bench.waits(0);
    let restarted = FrameHeader { incarnation: process(9), ..in_phase(ServerPhase::Finished, 1) };
    bench.put_frame(restarted, Payload::GOODBYE);
    assert_eq!(end_of_inbox(&mut bench, 1), 1);
    assert_eq!(bench.input.outcome.losses, []);
}

/// The peer is silent at first, and so counts as lost after 8 s. After 10 s, its goodbye and its
/// last frame arrive together, and show that it has finished sending.
#[test]
fn a_lost_peer_that_turns_out_to_have_finished_is_no_loss() {
    let mut bench = Bench::new(&Bounds::default());
    for now in (0..10_000).step_by(500) {
        bench.waits(now);
    }
    bench.put_frame(in_phase(ServerPhase::Finished, 1), Payload::GOODBYE);
    bench.put_frame(FrameHeader { phase: ServerPhase::Finished, ..ended(2) }, Payload::HEARTBEAT);
    bench.end(Ending::Leave);
    assert_eq!(end_of_inbox(&mut bench, 10_000), 10_000);
    assert_eq!(bench.input.outcome.losses, []);
}

/// The peer is lost after 8 s, and comes up after 10 s. The application may react to `Event::Up` by
/// dropping its outboxes before the peer has heard this server.
#[test]
fn a_lost_peer_that_has_just_come_up_gets_the_linger_time_to_hear_this_server() {
    let mut bench = Bench::new(&Bounds::default());
    for now in (0..10_000).step_by(500) {
        bench.waits(now);
    }
    let first = FrameHeader { acknowledgement: Acknowledgement::NONE, ..header(1) };
    bench.put_frame(first, Payload::HEARTBEAT);
    bench.waits(10_000);
    bench.end(Ending::Leave);
    assert_eq!(end_of_inbox(&mut bench, 10_000), 13_000);
}

/// The thread must poll a draining inbox, because nothing wakes it when the application takes the
/// last envelope.
#[test]
fn a_draining_inbox_ends_soon_after_its_last_envelope() {
    let mut bench = Bench::new(&Bounds::default());
    bench.put(1, batch(&["the last one"]));
    bench.turn(0);
    let (done, _) = crossbeam_channel::bounded(0);
    bench.input_commands.send(InputCommand::Drain(done)).unwrap();
    assert_eq!(bench.waits(100).timeout, Some(INBOX_POLL_INTERVAL));
    bench.inbox.try_recv().unwrap();
    bench.turn(102);
    assert_eq!(bench.inbox.try_recv(), Err(TryRecvError::Disconnected));
}
