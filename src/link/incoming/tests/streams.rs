//! Streams do not wait for each other.

use super::fragments::{TEXT, arrived, fragment, frame};
use super::*;
use crate::tests::fixtures::for_each_seed;

const OTHER: StreamId = StreamId::QUESTIONS;

/// Returns `frame`, moved to `stream`.
fn on(stream: StreamId, frame: Frame) -> Frame {
    Frame { header: FrameHeader { stream, ..frame.header }, ..frame }
}

#[test]
fn a_gap_in_one_stream_does_not_stop_another() {
    let mut incoming = connected();
    assert_eq!(incoming.receive(batch(2), 1), Some(AckTiming::Immediate));
    incoming.receive(on(OTHER, batch(1)), 2);
    incoming.pop_next(at(3));
    let streams = incoming.ack_to_send().streams;
    assert_eq!(streams[StreamId::MAILBOX].nack, Some(Epoch::FIRST));
    assert_eq!(streams[OTHER].next.to_wire(), 2);
    assert_eq!(streams[OTHER].nack, None);
}

#[test]
fn streams_take_turns_to_enter_the_inbox() {
    let mut incoming = incoming(10_000);
    for sequence in 1..=3 {
        incoming.receive(frame(sequence, 0, single(b"mailbox")), 0);
    }
    incoming.receive(on(OTHER, frame(1, 0, single(b"other"))), 1);
    let mut entered = Vec::new();
    while let Some(payload) = arrived(&mut incoming).cloned() {
        entered.push(payload.len());
        incoming.pop_next(at(2));
    }
    assert_eq!(entered, [7, 5, 7, 7]);
}

#[test]
fn the_next_arrival_stays_the_same_until_it_is_removed() {
    let mut incoming = incoming(10_000);
    incoming.receive(on(OTHER, frame(1, 0, single(b"first"))), 0);
    assert_eq!(arrived(&mut incoming), Some(&single(b"first")));
    incoming.receive(frame(1, 0, single(b"second")), 1);
    assert_eq!(arrived(&mut incoming), Some(&single(b"first")));
    incoming.pop_next(at(2));
    assert_eq!(arrived(&mut incoming), Some(&single(b"second")));
}

/// The peer sends only one large payload at a time. If it begins a second one, it must have dropped
/// the incomplete first one.
#[test]
fn a_large_payload_replaces_an_incomplete_one_of_another_stream() {
    let mut incoming = incoming(10_000);
    incoming.limits.large_message = 50;
    incoming.receive(fragment(1, &single(TEXT), 0..40), 0);
    incoming.receive(on(OTHER, fragment(1, &single(TEXT), 0..40)), 1);
    let streams = incoming.ack_to_send().streams;
    assert_eq!(streams[StreamId::MAILBOX].arrived.offset, 0);
    assert_eq!(streams[OTHER].arrived.offset, 40);
}

#[test]
fn a_large_payload_waits_until_another_one_has_entered_the_inbox() {
    let mut incoming = incoming(10_000);
    incoming.limits.large_message = 50;
    incoming.receive(frame(1, 0, single(TEXT)), 0);
    incoming.receive(on(OTHER, frame(1, 0, single(TEXT))), 1);
    incoming.pop_next(at(2));
    assert!(!incoming.has_arrivals());
    assert_eq!(incoming.ack_to_send().streams[OTHER].nack, Some(Epoch::FIRST));
    incoming.receive(on(OTHER, frame(1, 0, single(TEXT))), 3);
    assert_eq!(arrived(&mut incoming), Some(&single(TEXT)));
}

/// A hostile peer can send any header.
#[test]
fn no_frames_make_a_stream_go_back() {
    for_each_seed(|rng| {
        let mut incoming = incoming(400);
        incoming.limits.large_message = 50;
        let mut entered = [0; 3];
        for millis in 0..60 {
            let sequence = rng.u64(1..6);
            let offset = rng.u32(..70);
            let kind = rng.u8(..4);
            let payload = match kind {
                0 => Payload::HEARTBEAT,
                1 => single(b"short"),
                _ => single(TEXT).slice(offset as usize, 30),
            };
            let offset = if kind < 2 { 0 } else { offset.min(60) };
            let mut frame = frame(sequence, offset, payload);
            frame.header.stream = StreamId::from_wire(rng.u8(..3)).unwrap();
            frame.header.base = SequenceNumber::from_wire(rng.u64(1..4).min(sequence)).unwrap();
            // A rejection is a valid outcome.
            let _ = incoming.handle_frame(frame, at(millis));
            if sequence % 2 == 0 {
                incoming.pop_next(at(millis));
            }
            let next = incoming.ack_to_send().streams.map(|stream| stream.next.to_wire());
            for (entered, next) in entered.iter_mut().zip(next) {
                assert!(*entered <= next, "a stream went back");
                *entered = next;
            }
        }
    });
}
