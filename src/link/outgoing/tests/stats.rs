//! The statistics of a link that are not counters: round trip, oldest envelope, window limit,
//! state.

use super::fragments::single;
use super::*;
use crate::id::Incarnation;

fn ack_requests(outgoing: &mut OutgoingLink, millis: u64) -> Vec<bool> {
    outgoing.push(pair(), MAILBOX, None, at(millis));
    let frames = std::iter::from_fn(|| outgoing.poll_transmit(at(millis)));
    frames.map(|frame| frame.header.wants_ack).collect()
}

fn rtt(outgoing: &OutgoingLink) -> Option<Duration> {
    outgoing.stats(at(0)).rtt
}

fn oldest(outgoing: &OutgoingLink, millis: u64) -> Option<Duration> {
    outgoing.stats(at(millis)).oldest_unacknowledged
}

/// Returns a link that has just measured its round trip.
fn with_rtt() -> OutgoingLink {
    let mut outgoing = outgoing();
    // Use a large congestion window, so that one small payload fills too little of it to trigger a
    // request for an acknowledgement.
    *outgoing.transmitter.congestion_mut() = CongestionWindow::new(FrameSizes::DEFAULT, 10_000);
    outgoing.handle_status(&ack(1, 1)).unwrap();
    assert_eq!(ack_requests(&mut outgoing, 2), [false]);
    outgoing.handle_status(&ack(3, 2)).unwrap();
    assert_eq!(rtt(&outgoing), None);
    assert_eq!(ack_requests(&mut outgoing, 1_000), [true]);
    outgoing.handle_status(&ack(1_008, 3)).unwrap();
    outgoing
}

#[test]
fn round_trip_is_measured_once_per_heartbeat_interval_even_if_little_is_sent() {
    let mut outgoing = with_rtt();
    assert_eq!(rtt(&outgoing), Some(ms(8)));
    assert_eq!(ack_requests(&mut outgoing, 1_999), [false]);
    outgoing.handle_status(&ack(1_999, 4)).unwrap();
    assert_eq!(ack_requests(&mut outgoing, 2_000), [true]);
    assert_eq!(rtt(&outgoing), Some(ms(8)));
    outgoing.handle_status(&ack(2_016, 5)).unwrap();
    assert_eq!(rtt(&outgoing), Some(ms(9)));
}

#[test]
fn resent_frame_does_not_change_the_round_trip() {
    let mut outgoing = with_rtt();
    assert_eq!(ack_requests(&mut outgoing, 2_000), [true]);
    let mut gap = ack(2_010, 3);
    gap.received_ack.streams[MAILBOX].nack = Some(outgoing.streams[MAILBOX].epoch);
    outgoing.handle_status(&gap).unwrap();
    assert_eq!(sent(&mut outgoing, 3_000), [3]);
    outgoing.handle_status(&ack(3_001, 4)).unwrap();
    assert_eq!(rtt(&outgoing), Some(ms(8)));
}

#[test]
fn suspension_of_this_process_does_not_change_the_round_trip() {
    let mut outgoing = with_rtt();
    assert_eq!(ack_requests(&mut outgoing, 2_000), [true]);
    outgoing.handle_suspension(ms(60_000), at(61_000));
    outgoing.handle_status(&ack(62_000, 4)).unwrap();
    assert_eq!(rtt(&outgoing), Some(ms(8)));
}

#[test]
fn round_trip_is_measured_again_after_a_restart_or_a_new_connection() {
    let mut outgoing = with_rtt();
    let other = restarted(ack(1_100, 3));
    outgoing.handle_status(&other).unwrap();
    assert_eq!(rtt(&outgoing), None);
    let mut outgoing = with_rtt();
    outgoing.handle_reconnect();
    assert_eq!(rtt(&outgoing), None);
}

#[test]
fn oldest_envelope_is_taken_from_all_streams() {
    let mut outgoing = outgoing();
    assert_eq!(oldest(&outgoing, 5), None);
    outgoing.handle_status(&ack(1, 1)).unwrap();
    outgoing.push(single(20), OTHER, None, at(20));
    outgoing.push(single(10), MAILBOX, None, at(30));
    sent(&mut outgoing, 31);
    assert_eq!(oldest(&outgoing, 50), Some(ms(30)));
    let mut status = ack(60, 1);
    status.received_ack.streams[OTHER] =
        StreamProgress::up_to(StreamPosition::start_of(SequenceNumber::FIRST.next()));
    outgoing.handle_status(&status).unwrap();
    assert_eq!(oldest(&outgoing, 70), Some(ms(40)));
    outgoing.handle_status(&ack(80, 2)).unwrap();
    assert_eq!(oldest(&outgoing, 90), None);
}

#[test]
fn window_limit_depends_on_the_link_while_the_peer_is_up() {
    let mut outgoing = outgoing();
    outgoing.change_limits(|limits| {
        *limits = LinkLimits { window: 10_000, min_window: 700, ..*limits }
    });
    *outgoing.transmitter.congestion_mut() =
        CongestionWindow::new(FrameSizes { min: 100, max: 1_000 }, 10_000);
    let limit = |outgoing: &OutgoingLink, millis| outgoing.stats(at(millis)).window_limit;
    assert_eq!(limit(&outgoing, 0), 10_000);
    outgoing.handle_status(&ack(1, 1)).unwrap();
    assert_eq!(limit(&outgoing, 1), 700);
    outgoing.change_limits(|limits| limits.min_window = 0);
    assert_eq!(limit(&outgoing, 1), outgoing.transmitter.congestion().bytes() as u64);
    assert_eq!(limit(&outgoing, 5_001), 10_000, "the peer does not hear this server");
    outgoing.handle_status(&PeerStatus { presence: PeerPresence::Down, ..ack(9_000, 1) }).unwrap();
    assert_eq!(limit(&outgoing, 9_000), 10_000);
}

#[test]
fn incarnation_is_that_of_the_process_that_was_heard_last() {
    let mut outgoing = outgoing();
    let incarnation = |outgoing: &OutgoingLink| outgoing.stats(at(9)).incarnation;
    assert_eq!(incarnation(&outgoing), None);
    outgoing.handle_status(&ack(1, 1)).unwrap();
    assert_eq!(incarnation(&outgoing), IncarnationNumber::from_wire(PEER).map(Incarnation::of));
    outgoing.handle_status(&PeerStatus { presence: PeerPresence::Down, ..ack(2, 1) }).unwrap();
    assert_eq!(incarnation(&outgoing), IncarnationNumber::from_wire(PEER).map(Incarnation::of));
}
