use std::assert_matches;
use std::ops::Range;

use crossbeam_channel::{Receiver, bounded, unbounded};

use super::*;
use crate::id::Pid;
use crate::tests::fixtures::{assemble, at, options};

fn inbox(capacity: usize, limit: usize) -> (BoundedInbox, Receiver<Envelope>) {
    let (sender, receiver) = bounded(capacity);
    let (server, ..) = assemble(options(), unbounded(), at(0));
    (BoundedInbox::new(sender, limit, &server.shared), receiver)
}

/// Puts a payload of `count` envelopes, of 100 bytes each, into the inbox.
fn put(inbox: &mut BoundedInbox, count: usize, now: Time) -> PutOutcome {
    inbox.put_all(
        None,
        &mut envelopes(count),
        &mut BufferUsage::new(100 * count),
        now,
        Duration::ZERO,
        now,
    )
}

fn envelopes(count: usize) -> impl Iterator<Item = Envelope> {
    std::iter::repeat_n(Envelope::to(Pid::new(1), vec![0; 100]), count)
}

#[test]
fn the_inbox_is_over_its_limit_until_enough_bytes_are_taken() {
    let (mut inbox, receiver) = inbox(100, 500);
    assert!(!inbox.is_over_limit());
    put(&mut inbox, 4, at(0));
    assert!(!inbox.is_over_limit());
    put(&mut inbox, 2, at(0));
    assert!(inbox.is_over_limit(), "it holds 600 bytes");
    // The first four envelopes share a buffer, which counts in full until all four are taken.
    for _ in 0..3 {
        receiver.try_recv().unwrap();
    }
    assert!(inbox.is_over_limit());
    receiver.recv().unwrap();
    assert!(!inbox.is_over_limit(), "it holds 200 bytes");
    put(&mut inbox, 3, at(0));
    assert!(inbox.is_over_limit());
    while receiver.try_recv().is_ok() {}
    assert!(!inbox.is_over_limit());
}

#[test]
fn buffers_that_take_turns_count_once_until_their_last_envelope_is_taken() {
    let (mut inbox, receiver) = inbox(100, 1_500);
    let mut buffers = [BufferUsage::new(1_000), BufferUsage::new(700)];
    for _ in 0..10 {
        for buffer in &mut buffers {
            let put = inbox.put_all(None, &mut envelopes(1), buffer, at(0), Duration::ZERO, at(0));
            assert_matches!(put, PutOutcome::All);
        }
    }
    assert_eq!(inbox.limit.bytes, 1_700);
    assert_eq!(receiver.try_iter().take(18).count(), 18);
    assert!(inbox.is_over_limit());
    receiver.recv().unwrap();
    assert!(!inbox.is_over_limit());
    assert_eq!(inbox.limit.bytes, 700);
}

#[test]
fn an_unread_inbox_is_checked_at_growing_intervals_up_to_twice_its_limit() {
    let (mut inbox, receiver) = inbox(100, 300);
    put(&mut inbox, 3, at(0));
    let checks = |inbox: &mut BoundedInbox, seconds: Range<u64>| {
        let mut checks = Vec::new();
        for second in seconds {
            if let PutOutcome::All = put(inbox, 1, Time::after_start(Duration::from_secs(second))) {
                checks.push(second);
            }
        }
        checks
    };
    assert_eq!(checks(&mut inbox, 10..1_000), [11, 12, 14]);

    for _ in 0..20 {
        receiver.try_recv().unwrap();
        put(&mut inbox, 1, at(1_000_000));
    }
    assert_eq!(checks(&mut inbox, 1_000..1_002), [1_001], "the application is quick again");
}

/// Every 100 ms in `millis`, fills the inbox with payloads that count as `bytes` each. Returns
/// whether the inbox is still open.
fn offer(inbox: &mut BoundedInbox, bytes: usize, millis: Range<u64>) -> bool {
    for now in millis.step_by(100).map(at) {
        loop {
            let buffer = &mut BufferUsage::new(bytes);
            match inbox.put_all(None, &mut envelopes(1), buffer, now, Duration::ZERO, now) {
                PutOutcome::All => {}
                PutOutcome::Full(_) => break,
                PutOutcome::Closed => return false,
            }
        }
    }
    true
}

#[test]
fn the_inbox_of_a_slow_reader_stays_bounded_and_its_drop_is_noticed() {
    const WINDOW: usize = 8 << 20;
    const READS: u64 = 20;
    for bytes in [1 << 20, 7 << 20, 10 << 20, 64 << 20] {
        for pace in [900, 1_500, 2_200, 9_000, 40_000] {
            let case = format!("{bytes} bytes every {pace} ms");
            let bound = bytes.max(2 * WINDOW) + bytes;
            let (mut inbox, receiver) = inbox(100, WINDOW);
            for read in 0..READS {
                assert_eq!(receiver.try_recv().is_ok(), read > 0);
                offer(&mut inbox, bytes, read * pace..(read + 1) * pace);
                assert!(receiver.len() * bytes <= bound, "{case}: {}", receiver.len());
            }
            drop(receiver);
            let is_open = offer(&mut inbox, bytes, READS * pace..(READS + 1) * pace);
            assert!(!is_open, "{case}");
        }
    }
}

#[test]
fn the_drop_of_an_inbox_that_is_read_in_bursts_is_noticed() {
    let (mut inbox, receiver) = inbox(100, 500);
    for minute in 0..20 {
        assert_eq!(receiver.try_iter().take(2).count() == 2, minute > 0);
        offer(&mut inbox, 100, minute * 60_000..(minute + 1) * 60_000);
    }
    drop(receiver);
    assert!(!offer(&mut inbox, 100, 20 * 60_000..21 * 60_000));
}

#[test]
fn heartbeats_that_had_to_wait_are_no_loss_and_are_forgotten_once_read() {
    let put_one = |inbox: &mut BoundedInbox, envelope| {
        inbox.put_all(
            None,
            &mut [envelope].into_iter(),
            &mut BufferUsage::new(5),
            at(0),
            Duration::ZERO,
            at(0),
        )
    };
    let (mut inbox, receiver) = inbox(1, 500);
    put(&mut inbox, 1, at(0));
    for _ in 0..3 {
        let heartbeat = Envelope::broadcast("alive").or_return();
        let PutOutcome::Full(held) = put_one(&mut inbox, heartbeat) else { panic!("it has space") };
        receiver.try_recv().unwrap();
        put_one(&mut inbox, held);
        assert_eq!(inbox.channel.unread_ordinary(), 0);
    }
    assert_eq!(inbox.channel.expendable.len(), 1);
}

#[test]
fn a_heartbeat_that_was_read_does_not_hide_an_unread_ordinary_message() {
    let (mut inbox, receiver) = inbox(10, 500);
    let envelopes = [Envelope::broadcast("alive").or_return(), Envelope::broadcast("order")];
    inbox.put_all(
        None,
        &mut envelopes.into_iter(),
        &mut BufferUsage::new(10),
        at(0),
        Duration::ZERO,
        at(0),
    );
    assert_eq!(receiver.try_recv().unwrap().msg, "alive");
    assert_eq!(inbox.channel.unread_ordinary(), 1);
}

#[test]
fn a_limit_of_zero_allows_one_payload_at_a_time() {
    let (mut inbox, _receiver) = inbox(100, 0);
    assert_matches!(put(&mut inbox, 2, at(0)), PutOutcome::All);
    assert_matches!(put(&mut inbox, 1, at(0)), PutOutcome::Full(_));
}

#[test]
fn a_wait_for_capacity_ends_when_the_application_reads_or_drops_the_inbox() {
    const LONG: Duration = Duration::from_secs(60);
    let (mut inbox, receiver) = inbox(1, 500);
    put(&mut inbox, 1, at(0));
    inbox.channel.wait_for_capacity(Duration::from_millis(1));
    std::thread::scope(|scope| {
        scope.spawn(|| receiver.recv().unwrap());
        inbox.channel.wait_for_capacity(LONG);
        assert!(inbox.channel.has_capacity());
    });
    put(&mut inbox, 1, at(0));
    drop(receiver);
    inbox.channel.wait_for_capacity(LONG);
    assert_matches!(put(&mut inbox, 1, at(0)), PutOutcome::Closed);
}
