//! When the inbox ends, and when the thread does.

use super::*;

#[test]
fn the_input_thread_ends_after_the_output_thread() {
    let mut bench = Bench::new(&Bounds::default());
    bench.waits(0);
    drop(bench.control);
    assert_eq!(bench.input.turn(at(1)).unwrap(), Next::End);

    let mut bench = Bench::new(&Bounds::default());
    bench.put(1, Payload::HEARTBEAT);
    drop(bench.feedback);
    assert_eq!(bench.input.turn(at(1)).unwrap(), Next::End, "the output thread has ended");
}

#[test]
fn a_shutdown_closes_the_inbox_before_further_envelopes_enter() {
    let mut bench = Bench::new(&Bounds::default());
    bench.reach(&[Stage::Stopping]);
    bench.put(1, batch(&["for the next process"]));
    bench.waits(0);
    assert_eq!(bench.inbox.try_recv(), Err(TryRecvError::Disconnected));
    assert_eq!(bench.input.ended, ShutdownCause::Shutdown);
}

/// The thread waits until a peer that left knows that its goodbye arrived. It waits for one second
/// at most, without pauses of the process.
#[test]
fn the_end_waits_briefly_for_parting_peers() {
    let parting = || {
        let mut bench = Bench::new(&Bounds { heartbeat: at(100), ..Bounds::default() });
        bench.put(1, Payload::GOODBYE);
        bench.reach(&[Stage::Leaving, Stage::Settled]);
        bench.waits(0);
        assert_eq!(bench.inbox.try_recv(), Err(TryRecvError::Disconnected));
        bench.waits(10);
        bench
    };
    let mut bench = parting();
    for tenth in 1..=9 {
        assert_eq!(bench.waits(tenth * 100).timeout, Some(at(100)));
    }
    assert_eq!(bench.waits(999).timeout, Some(at(1)));
    assert_eq!(bench.turn(1_000), Next::End);

    let mut bench = parting();
    // The turn was due after 110 ms, and came ten seconds late.
    bench.waits(10_110);
    for tenth in 2..=9 {
        assert!(!bench.waits(10_000 + tenth * 100).for_inbox);
    }
    assert_eq!(bench.waits(10_999).timeout, Some(at(1)));
    assert_eq!(bench.turn(11_000), Next::End);

    let mut bench = parting();
    bench.put_frame(Header { settled: true, ..header(2) }, Payload::HEARTBEAT);
    assert_eq!(bench.turn(20), Next::End);
}

#[test]
fn the_idle_timeout_starts_when_the_last_outbox_ends() {
    let idle_timeout = Some(at(2_000));
    let mut bench = Bench::new(&Bounds { idle_timeout, ..Bounds::default() });
    bench.put(1, batch(&["one"]));
    for second in 0..=10 {
        bench.put(2, Payload::HEARTBEAT);
        bench.waits(second * 900);
    }
    assert!(bench.input.is_inbox_open(), "the server has an outbox");
    bench.reach(&[Stage::Leaving]);
    bench.waits(9_500);
    // A heartbeat does not restart the timeout.
    bench.put(2, Payload::HEARTBEAT);
    bench.waits(10_400);
    bench.waits(11_300);
    assert_eq!(bench.waits(11_499).timeout, Some(at(1)));
    assert!(bench.input.is_inbox_open());
    bench.waits(11_500);
    assert!(!bench.input.is_inbox_open());
    assert_eq!(bench.input.ended, ShutdownCause::Idle);
}

#[test]
fn each_envelope_restarts_the_idle_timeout() {
    let idle_timeout = Some(at(2_000));
    let mut bench = Bench::new(&Bounds { idle_timeout, ..Bounds::default() });
    bench.reach(&[Stage::Leaving]);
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
fn the_inbox_stays_open_for_an_absent_peer_while_the_server_lingers() {
    let lingering = || {
        let mut bench = Bench::new(&Bounds { idle_timeout: Some(at(7_000)), ..Bounds::default() });
        bench.reach(&[Stage::Leaving]);
        for second in 0..=6 {
            bench.waits(second * 1_000);
        }
        bench
    };
    let mut bench = lingering();
    bench.put(1, batch(&["late"]));
    bench.waits(6_001);
    assert_eq!(bench.inbox.try_recv().unwrap().msg, "late");

    let mut bench = lingering();
    bench.reach(&[Stage::Settled]);
    assert_eq!(bench.turn(6_001), Next::End);
    assert_eq!(bench.input.ended, ShutdownCause::PeersLeft);

    let mut bench = lingering();
    bench.waits(7_000);
    assert!(!bench.input.is_inbox_open());
    assert_eq!(bench.input.ended, ShutdownCause::Idle);
}

#[test]
fn a_settled_server_waits_for_an_absent_peer_only_for_the_peer_timeout() {
    let mut bench = Bench::new(&Bounds::default());
    bench.reach(&[Stage::Leaving, Stage::Settled]);
    for millis in [0, 900, 1_800, 2_700, 3_600, 4_500, 4_999] {
        bench.waits(millis);
        assert!(bench.input.is_inbox_open(), "at {millis}: the peer may still come up");
    }
    assert_eq!(bench.turn(5_000), Next::End);
    assert_eq!(bench.input.ended, ShutdownCause::PeersLeft);
}

#[test]
fn the_idle_timeout_does_not_run_during_pauses_or_while_envelopes_wait() {
    let idle_timeout = Some(at(2_000));
    let mut bench = Bench::new(&Bounds { idle_timeout, inbox: 1, ..Bounds::default() });
    bench.reach(&[Stage::Leaving]);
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

/// Returns a server that has dropped its outboxes. Its inbox is over the limit in bytes, so nothing
/// further enters until the application has taken all of the first three envelopes.
fn leaving_with_a_full_inbox() -> Bench {
    let mut bench = Bench::new(&Bounds { window: 4, ..Bounds::default() });
    bench.put(1, batch(&["one", "two", "three"]));
    bench.waits(0);
    bench.put(2, batch(&["four", "five", "six"]));
    bench.reach(&[Stage::Leaving]);
    bench.waits(0);
    bench
}

/// Runs a turn every half second. Returns whether the inbox is still open afterwards.
fn stays_open(bench: &mut Bench, millis: std::ops::RangeInclusive<u64>) -> bool {
    for now in millis.step_by(500) {
        // The second batch enters as a drop check, so the peer keeps resending a third.
        bench.put(3, batch(&["seven"]));
        bench.waits(now);
    }
    bench.input.is_inbox_open()
}

#[test]
fn join_ends_an_inbox_that_is_unread_for_the_linger_time() {
    let mut bench = leaving_with_a_full_inbox();
    assert!(stays_open(&mut bench, 0..=20_000), "without `join`, the inbox waits for its reader");
    bench.join();
    assert!(stays_open(&mut bench, 20_000..=22_500));
    assert!(!stays_open(&mut bench, 23_000..=23_000));
    assert_eq!(bench.input.ended, ShutdownCause::Unread);
}

#[test]
fn join_does_not_cut_off_a_slow_reader() {
    let mut bench = leaving_with_a_full_inbox();
    bench.join();
    for (start, expected) in [(0, "one"), (3_000, "two"), (6_000, "three")] {
        assert!(stays_open(&mut bench, start..=start + 2_500));
        assert_eq!(bench.inbox.try_recv().unwrap().msg, expected);
    }
}

#[test]
fn join_gives_the_reader_more_time_after_a_pause_of_the_process() {
    let mut bench = leaving_with_a_full_inbox();
    bench.join();
    bench.waits(0);
    assert!(stays_open(&mut bench, 100_000..=102_500));
    assert!(!stays_open(&mut bench, 103_000..=103_000));
}
