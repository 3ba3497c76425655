//! Payloads that are sent in fragments.

use super::*;

/// Returns a link to a peer that is up. Its frames carry at most 100 bytes, and several frames can
/// be in flight.
pub(super) fn with_small_frames() -> OutgoingLink {
    let frames = FrameSizes { min: 100, max: 100 };
    let mut outgoing =
        OutgoingLink::new(ends(), LinkLimits { frames, ..*outgoing().transmitter.limits() }, at(0));
    outgoing.handle_status(&partial_ack(1, 1, 0)).unwrap();
    outgoing
}

pub(super) fn single(bytes: usize) -> Payload {
    fixtures::single(&vec![7; bytes])
}

/// Returns a status of a peer that accepts large messages. The peer acknowledges the payloads
/// before `next`, and has received the first `offset` bytes of payload `next`.
pub(super) fn partial_ack(millis: u64, next: u64, offset: u32) -> PeerStatus {
    let mut status = ack(millis, next);
    status.received_ack.streams[MAILBOX].arrived.offset = offset;
    PeerStatus { max_message: 1_000, ..status }
}

/// Sends every frame that is due. Returns the sequence, the offset and the length of each, without
/// heartbeats.
pub(super) fn sent_fragments(outgoing: &mut OutgoingLink, millis: u64) -> Vec<(u64, u32, usize)> {
    let describe = |frame: Frame| {
        let StreamPosition { sequence, offset } = frame.header.position;
        (sequence.to_wire(), offset, frame.payload.len())
    };
    data_frames(outgoing, millis).map(describe).collect()
}

/// Returns a link whose congestion window is full, after 500 bytes of a payload of 650.
fn partly_sent() -> OutgoingLink {
    let mut outgoing = with_small_frames();
    outgoing.push(single(650), MAILBOX, None, at(0));
    assert_eq!(
        sent_fragments(&mut outgoing, 2),
        [0, 100, 200, 300, 400].map(|offset| (1, offset, 100))
    );
    outgoing
}

#[test]
fn large_payload_is_sent_as_the_window_has_capacity() {
    let mut outgoing = partly_sent();
    let stats = outgoing.stats(at(2));
    assert_eq!(stats.queued, 0);
    assert_eq!(stats.in_flight, 1);
    assert_eq!(stats.sent, 1);
    outgoing.handle_status(&partial_ack(3, 1, 100)).unwrap();
    assert_eq!(sent_fragments(&mut outgoing, 4), [(1, 500, 100), (1, 600, 50)]);
    outgoing.handle_status(&partial_ack(5, 1, 600)).unwrap();
    assert_eq!(outgoing.stats(at(6)).acknowledged, 0);
    outgoing.handle_status(&partial_ack(7, 2, 0)).unwrap();
    let stats = outgoing.stats(at(7));
    assert_eq!(stats.acknowledged, 1);
    assert_eq!(stats.window_bytes, 0);
    assert_eq!(stats.resent, 0);
}

/// Taking an envelope out of a payload moves the remaining bytes, so the offset that the peer has
/// reported no longer applies.
#[test]
fn a_payload_that_loses_an_envelope_after_a_part_has_arrived_is_resent_from_its_start() {
    let mut outgoing = with_small_frames();
    let envelopes = [400, 100].map(|bytes| Envelope::broadcast(vec![0; bytes]));
    outgoing.push(fixtures::pack(&envelopes), MAILBOX, None, at(0));
    sent_fragments(&mut outgoing, 2);
    outgoing.handle_status(&PeerStatus { max_message: 100, ..partial_ack(3, 1, 300) }).unwrap();
    assert_eq!(dropped(&mut outgoing), [ReturnReason::TooLarge { limit: 100 }]);
    assert_eq!(sent_fragments(&mut outgoing, 4)[0], (1, 0, 100));
}

#[test]
fn resending_starts_from_what_the_peer_has() {
    let mut outgoing = partly_sent();
    outgoing.handle_status(&partial_ack(3, 1, 200)).unwrap();
    sent_fragments(&mut outgoing, 4);
    outgoing.handle_reconnect();
    // After the reconnect, the peer reports 300 bytes instead of 200, so the resend starts there.
    outgoing.handle_status(&partial_ack(5, 1, 300)).unwrap();
    assert_eq!(sent_fragments(&mut outgoing, 5)[0], (1, 300, 100));
    // The peer has discarded some fragments, as it does when it switches to another process of this
    // server for a while.
    let mut lost = partial_ack(6, 1, 100);
    lost.received_ack.streams[MAILBOX].nack = Some(outgoing.streams[MAILBOX].epoch);
    outgoing.handle_status(&lost).unwrap();
    assert_eq!(sent_fragments(&mut outgoing, 7)[0], (1, 100, 100));
    assert_eq!(outgoing.stats(at(7)).resent, 2);
}

#[test]
fn restarted_peer_gets_the_payload_from_the_beginning() {
    let mut outgoing = partly_sent();
    outgoing.handle_status(&partial_ack(3, 1, 200)).unwrap();
    outgoing.handle_status(&restarted(partial_ack(4, 1, 0))).unwrap();
    assert_eq!(sent_fragments(&mut outgoing, 5)[0], (1, 0, 100));
}

#[test]
fn acknowledgement_of_unsent_bytes_is_rejected() {
    let mut outgoing = partly_sent();
    let refused = Err(Rejection::FalseAcknowledgement(Pid::new(2)));
    assert_eq!(outgoing.handle_status(&partial_ack(3, 1, 501)), refused);
    assert_eq!(outgoing.handle_status(&partial_ack(4, 1, 500)), Ok(()));
}

#[test]
fn reminders_follow_soon_and_then_at_growing_intervals() {
    let mut outgoing = partly_sent();
    let mut reminders = Vec::new();
    for _ in 0..4 {
        let due = outgoing.poll_timeout(at(2)).unwrap();
        let reminder = outgoing.poll_transmit(due).unwrap();
        assert_eq!(&reminder.payload, &Payload::HEARTBEAT);
        assert!(reminder.header.wants_ack);
        assert_eq!(reminder.header.position.offset, 500);
        reminders.push(due);
    }
    assert_eq!(reminders, [152, 452, 1_052, 2_052].map(at));
    outgoing.handle_status(&partial_ack(2_100, 1, 100)).unwrap();
    assert_eq!(sent_fragments(&mut outgoing, 2_100), [(1, 500, 100), (1, 600, 50)]);
    assert_eq!(outgoing.poll_timeout(at(2_100)), Some(at(2_250)));
}

#[test]
fn each_byte_is_acknowledged_once() {
    let mut outgoing = with_small_frames();
    outgoing.push(single(250), MAILBOX, None, at(0));
    outgoing.push(single(50), MAILBOX, None, at(0));
    sent_fragments(&mut outgoing, 2);
    let mut acknowledged = Vec::new();
    for (sequence, offset) in [(1, 100), (1, 200), (2, 0), (3, 0)] {
        let progress = partial_ack(3, sequence, offset).received_ack.streams[MAILBOX];
        let outcome = outgoing.streams[MAILBOX].acknowledge(&progress, at(0));
        acknowledged.push(outcome.arrived_bytes);
    }
    assert_eq!(acknowledged, [100, 100, 50 + FRAME_OVERHEAD, 50 + FRAME_OVERHEAD]);
}

#[test]
fn largest_batch_is_half_of_the_window_once_the_peer_is_up() {
    assert_eq!(outgoing().max_batch(at(2)), None);
    let outgoing = with_small_frames();
    assert_eq!(outgoing.max_batch(at(2)), Some(outgoing.transmitter.congestion().bytes() / 2));
}

/// The first fragment of the second payload would fit into the window. It must still wait, because
/// the peer accepts a fragment only if it has space for the whole payload.
#[test]
fn a_payload_that_overfills_the_window_waits_until_the_peer_has_space_for_it() {
    let mut outgoing = with_small_frames();
    outgoing.push(single(100), MAILBOX, None, at(0));
    outgoing.push(single(700), MAILBOX, None, at(0));
    assert_eq!(sent_fragments(&mut outgoing, 2), [(1, 0, 100)]);
    outgoing.handle_status(&partial_ack(3, 2, 0)).unwrap();
    assert_eq!(sent_fragments(&mut outgoing, 4)[0], (2, 0, 100));
}
