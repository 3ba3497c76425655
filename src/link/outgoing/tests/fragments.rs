//! Payloads that are sent in fragments.

use super::*;
use crate::link::wire::{Batch, Envelopes};
use crate::message::Envelope;

/// A link with frames of 100 bytes. Several of them can be in flight.
pub(super) fn outgoing_in_pieces() -> Outgoing {
    let frames = FrameSizes { min: 100, max: 100 };
    let outgoing = outgoing();
    Outgoing::new(outgoing.ends, Limits { frames, ..outgoing.limits }, at(0))
}

pub(super) fn single(bytes: usize) -> Payload {
    fixtures::single(&vec![7; bytes])
}

/// A status of a peer that accepts large messages and has everything before this position.
pub(super) fn has(millis: u64, next: u64, offset: u32) -> PeerStatus {
    let mut status = heard(millis, next);
    status.received_ack.streams[MAILBOX].next.offset = offset;
    PeerStatus { max_message: 1_000, ..status }
}

/// Sends every frame that is due. Returns the sequence, the offset and the length of each, without
/// heartbeats.
pub(super) fn pieces(outgoing: &mut Outgoing, millis: u64) -> Vec<(u64, u32, usize)> {
    let frames = std::iter::from_fn(|| outgoing.poll_transmit(at(millis)));
    let in_stream = frames.filter(|frame| frame.payload != Payload::HEARTBEAT);
    let place = |frame: Frame| {
        let Position { sequence, offset } = frame.header.position;
        (sequence.to_wire(), offset, frame.payload.len())
    };
    in_stream.map(place).collect()
}

#[test]
fn large_payload_is_sent_as_the_window_has_room() {
    let mut outgoing = outgoing_in_pieces();
    outgoing.handle_status(&has(1, 1, 0)).unwrap();
    outgoing.push(single(650), MAILBOX, None, at(0));
    let first = [0, 100, 200, 300, 400].map(|offset| (1, offset, 100));
    assert_eq!(pieces(&mut outgoing, 2), first);
    let stats = outgoing.stats(at(2));
    assert_eq!((stats.queued, stats.in_flight, stats.sent), (0, 1, 1));
    outgoing.handle_status(&has(3, 1, 100)).unwrap();
    assert_eq!(pieces(&mut outgoing, 4), [(1, 500, 100), (1, 600, 50)]);
    outgoing.handle_status(&has(5, 1, 600)).unwrap();
    assert_eq!(outgoing.stats(at(6)).acknowledged, 0);
    outgoing.handle_status(&has(7, 2, 0)).unwrap();
    let stats = outgoing.stats(at(7));
    assert_eq!((stats.acknowledged, stats.window_bytes, stats.resent), (1, 0, 0));
}

#[test]
fn resending_starts_from_what_the_peer_has() {
    let mut outgoing = outgoing_in_pieces();
    outgoing.handle_status(&has(1, 1, 0)).unwrap();
    outgoing.push(single(650), MAILBOX, None, at(0));
    pieces(&mut outgoing, 2);
    outgoing.handle_status(&has(3, 1, 200)).unwrap();
    pieces(&mut outgoing, 4);
    outgoing.handle_reconnect();
    // More of the earlier frames has arrived than the peer had acknowledged.
    outgoing.handle_status(&has(5, 1, 300)).unwrap();
    assert_eq!(pieces(&mut outgoing, 5)[0], (1, 300, 100));
    // The peer has discarded a part, because it accepted frames of another process for a while.
    let mut lost = has(6, 1, 100);
    lost.received_ack.streams[MAILBOX].nack = Some(outgoing.streams[MAILBOX].epoch);
    outgoing.handle_status(&lost).unwrap();
    assert_eq!(pieces(&mut outgoing, 7)[0], (1, 100, 100));
    assert_eq!(outgoing.stats(at(7)).resent, 2);
}

#[test]
fn restarted_peer_gets_the_payload_from_the_beginning() {
    let mut outgoing = outgoing_in_pieces();
    outgoing.handle_status(&has(1, 1, 0)).unwrap();
    outgoing.push(single(650), MAILBOX, None, at(0));
    pieces(&mut outgoing, 2);
    outgoing.handle_status(&has(3, 1, 200)).unwrap();
    let other = Incarnation::from_wire(PEER + 1);
    outgoing.handle_status(&PeerStatus { incarnation: other, ..has(4, 1, 0) }).unwrap();
    assert_eq!(pieces(&mut outgoing, 5)[0], (1, 0, 100));
}

#[test]
fn acknowledgement_of_unsent_bytes_is_rejected() {
    let mut outgoing = outgoing_in_pieces();
    outgoing.handle_status(&has(1, 1, 0)).unwrap();
    outgoing.push(single(650), MAILBOX, None, at(0));
    pieces(&mut outgoing, 2);
    let refused = Err(Rejection::FalseAcknowledgement(Pid::new(2)));
    assert_eq!(outgoing.handle_status(&has(3, 1, 501)), refused);
    assert_eq!(outgoing.handle_status(&has(4, 1, 500)), Ok(()));
}

#[test]
fn probes_follow_soon_and_then_at_growing_intervals() {
    let mut outgoing = outgoing_in_pieces();
    outgoing.handle_status(&has(1, 1, 0)).unwrap();
    outgoing.push(single(650), MAILBOX, None, at(0));
    pieces(&mut outgoing, 2);
    let mut asked = Vec::new();
    for _ in 0..4 {
        let due = outgoing.poll_timeout(at(2)).unwrap();
        let probe = outgoing.poll_transmit(due).unwrap();
        assert_eq!((&probe.payload, probe.header.wants_ack), (&Payload::HEARTBEAT, true));
        assert_eq!(probe.header.position.offset, 500);
        asked.push(due);
    }
    assert_eq!(asked, [152, 452, 1_052, 2_052].map(at));
    outgoing.handle_status(&has(2_100, 1, 100)).unwrap();
    assert_eq!(pieces(&mut outgoing, 2_100), [(1, 500, 100), (1, 600, 50)]);
    assert_eq!(outgoing.poll_timeout(at(2_100)), Some(at(2_250)));
}

/// Returns the lengths of the messages in a payload.
fn lengths(payload: Payload) -> Vec<usize> {
    Envelopes::received(payload, Pid::new(1), Incarnation::from_wire(1).unwrap(), Pid::new(2))
        .map(|envelope| envelope.msg.len())
        .collect()
}

#[test]
fn only_the_too_large_messages_of_a_batch_return() {
    let batch = || {
        let mut batch = Batch::default();
        for bytes in [10, 101, 102, 20, 103] {
            batch.push(&Envelope::broadcast(vec![0; bytes]));
        }
        batch.take()
    };
    let mut outgoing = outgoing();
    outgoing.push(batch(), MAILBOX, None, at(0));
    // The peer is heard, and accepts 100 bytes.
    outgoing.handle_status(&heard(1, 1)).unwrap();
    outgoing.push(batch(), MAILBOX, None, at(0));
    let frames = std::iter::from_fn(|| outgoing.poll_transmit(at(2)));
    let sent: Vec<_> = frames.map(|frame| (frame.header.missed, lengths(frame.payload))).collect();
    assert_eq!(sent, [(3, vec![10, 20]), (3, vec![10, 20])]);
    let dropped = std::iter::from_fn(|| outgoing.poll_dropped());
    let dropped: Vec<_> = dropped.map(|returned| lengths(returned.payload)).collect();
    assert_eq!(dropped, [[101, 102, 103], [101, 102, 103]]);
    let stats = outgoing.stats(at(2));
    assert_eq!((stats.accepted, stats.in_flight, stats.dropped.too_large), (10, 4, 6));
}

#[test]
fn peer_that_restarts_with_a_lower_limit_gets_the_rest_of_each_payload() {
    let mut batch = Batch::default();
    for bytes in [10, 101, 20] {
        batch.push(&Envelope::broadcast(vec![0; bytes]));
    }
    let mut outgoing = outgoing();
    outgoing.handle_status(&has(1, 1, 0)).unwrap();
    outgoing.push(batch.take(), MAILBOX, None, at(0));
    outgoing.push(single(300), MAILBOX, None, at(0));
    assert_eq!(sent(&mut outgoing, 2), [1, 2]);
    let other = Incarnation::from_wire(PEER + 1);
    outgoing.handle_status(&PeerStatus { incarnation: other, ..heard(3, 1) }).unwrap();
    let frames = std::iter::from_fn(|| outgoing.poll_transmit(at(4)));
    let sent: Vec<_> = frames
        .map(|frame| (frame.header.position.sequence.to_wire(), frame.header.missed, frame.payload))
        .map(|(sequence, missed, payload)| (sequence, missed, lengths(payload)))
        .collect();
    // Each payload keeps its sequence, which the previous process of the peer may still know.
    assert_eq!(sent, [(1, 1, vec![10, 20]), (2, 1, vec![])]);
    let stats = outgoing.stats(at(4));
    assert_eq!((stats.accepted, stats.in_flight, stats.dropped.too_large), (4, 2, 2));
}

#[test]
fn payload_above_the_window_is_sent_alone() {
    let mut outgoing = outgoing();
    outgoing.handle_status(&has(1, 1, 0)).unwrap();
    outgoing.push(single(1_000), MAILBOX, None, at(0));
    outgoing.push(single(10), MAILBOX, None, at(0));
    assert_eq!(pieces(&mut outgoing, 2), [(1, 0, 1_000)]);
}

#[test]
fn each_byte_is_acknowledged_once() {
    let mut outgoing = outgoing_in_pieces();
    outgoing.handle_status(&has(1, 1, 0)).unwrap();
    outgoing.push(single(250), MAILBOX, None, at(0));
    outgoing.push(single(50), MAILBOX, None, at(0));
    pieces(&mut outgoing, 2);
    let acknowledged = [(1, 100), (1, 200), (2, 0), (3, 0)].map(|(sequence, offset)| {
        outgoing.streams[MAILBOX]
            .acknowledge(has(3, sequence, offset).received_ack.streams[MAILBOX].next)
    });
    assert_eq!(acknowledged, [100, 100, 50 + FRAME_OVERHEAD, 50 + FRAME_OVERHEAD]);
}

#[test]
fn largest_batch_is_half_of_the_window_once_the_peer_is_up() {
    let mut outgoing = outgoing_in_pieces();
    assert_eq!(outgoing.max_batch(), None);
    outgoing.handle_status(&has(1, 1, 0)).unwrap();
    assert_eq!(outgoing.max_batch(), Some(outgoing.congestion.bytes() / 2));
}
