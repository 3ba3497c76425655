//! Payloads that arrive in fragments.

use super::*;
use crate::message::Envelope;

/// A message of 60 different bytes.
pub(super) const TEXT: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ12345678";

pub(super) fn frame(sequence: u64, offset: u32, payload: Payload) -> Frame {
    let position = StreamPosition { offset, ..header(sequence).position };
    Frame { header: FrameHeader { position, ..header(1) }, payload }
}

/// Returns a frame that carries the range `bytes` of the payload `of`, which has the number
/// `sequence`.
pub(super) fn fragment(sequence: u64, of: &Payload, bytes: std::ops::Range<usize>) -> Frame {
    let offset = u32::try_from(bytes.start).unwrap();
    frame(sequence, offset, of.slice(bytes.start, bytes.len()))
}

fn offset(incoming: &IncomingLink) -> u32 {
    incoming.ack_to_send().streams[StreamId::MAILBOX].arrived.offset
}

pub(super) fn arrived(incoming: &mut IncomingLink) -> Option<&Payload> {
    incoming.next_arrival().map(|arrival| &arrival.payload)
}

#[test]
fn fragments_are_acknowledged_and_assembled() {
    let mut incoming = incoming(10_000);
    let whole = single(TEXT);
    incoming.receive(heartbeat(1), 0);
    assert_eq!(incoming.receive(fragment(1, &whole, 0..20), 1), None);
    assert_eq!(incoming.poll_timeout(), Some(at(10)));
    incoming.handle_timeout(at(10));
    assert_eq!(next_ack(&mut incoming), Some((AckTiming::Soon, 1, 20)));
    assert_eq!(
        incoming.receive(wanting_ack(fragment(1, &whole, 20..40)), 12),
        Some(AckTiming::Immediate)
    );
    assert_eq!(arrived(&mut incoming), None);
    incoming.receive(fragment(1, &whole, 40..60), 13);
    assert_eq!(arrived(&mut incoming), Some(&whole));
    incoming.pop_next(at(14));
    incoming.handle_timeout(at(20));
    assert_eq!(next_ack(&mut incoming), Some((AckTiming::Soon, 2, 0)));
}

#[test]
fn resent_fragments_may_have_other_boundaries() {
    let mut incoming = incoming(10_000);
    let whole = single(TEXT);
    incoming.receive(fragment(1, &whole, 0..40), 0);
    incoming.receive(fragment(1, &whole, 10..30), 1);
    incoming.receive(fragment(1, &whole, 20..50), 2);
    assert!(arrived(&mut incoming).is_none() && nack(&incoming).is_none());
    incoming.receive(fragment(1, &whole, 0..59), 3);
    incoming.receive(fragment(1, &whole, 30..60), 4);
    assert_eq!(arrived(&mut incoming), Some(&whole));
    // A fragment arrives first, and then the whole payload in one frame.
    incoming.receive(fragment(2, &whole, 0..40), 5);
    incoming.receive(frame(2, 0, whole.clone()), 6);
    incoming.pop_next(at(7));
    assert_eq!(arrived(&mut incoming), Some(&whole));
}

#[test]
fn payload_that_replaces_another_starts_from_its_beginning() {
    let mut incoming = incoming(10_000);
    let one = single(TEXT);
    let other = single(&TEXT[..50]);
    incoming.receive(fragment(1, &one, 0..40), 0);
    assert_eq!(incoming.receive(fragment(1, &other, 20..40), 1), Some(AckTiming::Immediate));
    assert_eq!(nack(&incoming), Some(Epoch::FIRST));
    assert_eq!(offset(&incoming), 0);
    incoming.receive(fragment(1, &other, 0..20), 2);
    incoming.receive(fragment(1, &other, 20..50), 3);
    assert_eq!(arrived(&mut incoming), Some(&other));
}

#[test]
fn messages_above_the_limit_are_rejected() {
    let mut incoming = incoming(10_000);
    let too_large = single(&[0; 101]);
    let refused = Err(Rejection::TooLarge(Pid::new(2)));
    assert_eq!(incoming.handle_frame(fragment(1, &too_large, 0..10), at(0)), refused);
    assert_eq!(incoming.handle_frame(frame(1, 0, too_large), at(1)), refused);
    let batch = pack(&[Envelope::broadcast("small"), Envelope::broadcast(vec![0; 101])]);
    assert_eq!(incoming.handle_frame(frame(1, 0, batch.clone()), at(2)), refused);
    incoming.receive(fragment(1, &batch, 0..60), 3);
    assert_eq!(incoming.handle_frame(fragment(1, &batch, 60..batch.len()), at(4)), refused);
    assert_eq!(arrived(&mut incoming), None);
    assert_eq!(offset(&incoming), 0);
}

fn part_of_batch(whole_len: u32, body: Bytes) -> Payload {
    Payload { whole_len, body, ..Payload::empty(PayloadKind::Batch { envelopes: 9 }) }
}

#[test]
fn batch_above_the_limit_is_rejected_with_its_first_fragment() {
    let first = |len: u32| {
        let payload = part_of_batch(len, Bytes::from_static(TEXT));
        incoming(10_000).handle_frame(frame(1, 0, payload), at(0))
    };
    assert_eq!(first(1 << 20), Ok(()));
    assert_eq!(first((1 << 20) + 1), Err(Rejection::TooLarge(Pid::new(2))));
}

#[test]
fn fragments_that_do_not_form_their_payload_are_malformed() {
    let mut incoming = incoming(10_000);
    let of = |range: std::ops::Range<usize>| part_of_batch(60, Bytes::from_static(&TEXT[range]));
    incoming.receive(frame(1, 0, of(0..30)), 0);
    let last = frame(1, 30, of(30..60));
    assert_eq!(incoming.handle_frame(last, at(1)), Err(Rejection::Malformed));
    assert_eq!(arrived(&mut incoming), None);
    assert_eq!(offset(&incoming), 0);
}

#[test]
fn first_fragment_is_accepted_only_if_the_whole_payload_has_capacity() {
    let cost = TEXT.len() + FRAME_OVERHEAD;
    let mut incoming = incoming(5 * cost - 1);
    let whole = single(TEXT);
    for sequence in 1..=4 {
        incoming.receive(frame(sequence, 0, whole.clone()), 0);
    }
    incoming.receive(fragment(5, &whole, 0..20), 1);
    incoming.pop_next(at(2));
    assert_eq!(nack(&incoming), None);
    incoming.pop_next(at(2));
    assert_eq!(nack(&incoming), Some(Epoch::FIRST));
    incoming.receive(fragment(5, &whole, 0..20), 3);
    assert_eq!(nack(&incoming), None);
}
