//! Streams do not wait for each other. Some envelopes are for one process only.

use super::fragments::{has, outgoing_in_pieces, pieces, single};
use super::*;
use crate::link::wire::{Batch, Envelopes};
use crate::message::Envelope;

/// Sends every frame that is due. Returns the stream and the length of each, without heartbeats.
fn sent_on(outgoing: &mut Outgoing, millis: u64) -> Vec<(StreamId, usize)> {
    let frames = std::iter::from_fn(|| outgoing.poll_transmit(at(millis)));
    let in_stream = frames.filter(|frame| frame.payload != Payload::HEARTBEAT);
    in_stream.map(|frame| (frame.header.stream, frame.payload.len())).collect()
}

/// The peer has everything before these sequences.
fn has_of_streams(millis: u64, mailbox: u64, other: u64) -> PeerStatus {
    let mut status = has(millis, mailbox, 0);
    let next = Position::start_of(Sequence::from_wire(other).unwrap());
    status.received_ack.streams[OTHER].next = next;
    status
}

#[test]
fn streams_take_turns_frame_by_frame() {
    let mut outgoing = outgoing_in_pieces();
    outgoing.handle_status(&has(1, 1, 0)).unwrap();
    outgoing.push(single(950), MAILBOX, None, at(0));
    outgoing.push(single(20), OTHER, None, at(0));
    outgoing.push(single(30), OTHER, None, at(0));
    let sent = sent_on(&mut outgoing, 2);
    assert_eq!(sent[..4], [(MAILBOX, 100), (OTHER, 20), (MAILBOX, 100), (OTHER, 30)]);
}

#[test]
fn a_gap_rewinds_one_stream() {
    let mut outgoing = outgoing();
    outgoing.handle_status(&heard(1, 1)).unwrap();
    outgoing.push(single(10), MAILBOX, None, at(0));
    outgoing.push(single(20), OTHER, None, at(0));
    assert_eq!(sent_on(&mut outgoing, 2), [(MAILBOX, 10), (OTHER, 20)]);
    let mut gap = heard(3, 1);
    gap.received_ack.streams[OTHER].nack = Some(outgoing.streams[OTHER].epoch);
    outgoing.handle_status(&gap).unwrap();
    assert_eq!(sent_on(&mut outgoing, 4), [(OTHER, 20)]);
}

#[test]
fn acknowledgements_are_requested_for_each_stream_with_something_in_flight() {
    let mut outgoing = outgoing();
    outgoing.handle_status(&heard(1, 1)).unwrap();
    outgoing.push(single(10), MAILBOX, None, at(0));
    outgoing.push(single(20), OTHER, None, at(0));
    sent_on(&mut outgoing, 2);
    let frames = std::iter::from_fn(|| outgoing.poll_transmit(at(152)));
    let asked: Vec<_> = frames.map(|it| (it.header.stream, it.header.wants_ack)).collect();
    assert_eq!(asked, [(MAILBOX, true), (OTHER, true)]);
}

#[test]
fn a_full_stream_leaves_room_in_another() {
    let mut outgoing = outgoing_in_pieces();
    outgoing.limits = Limits { window: 10_000, min_backlog: 700, ..outgoing.limits };
    outgoing.handle_status(&has(1, 1, 0)).unwrap();
    let rooms = |outgoing: &Outgoing| [MAILBOX, OTHER].map(|it| outgoing.room(100, it, at(2)));
    outgoing.push(single(650), MAILBOX, None, at(0));
    outgoing.push(single(100), MAILBOX, None, at(0));
    assert_eq!(rooms(&outgoing), [Room::Wait, Room::Yes]);
    assert_eq!(pieces(&mut outgoing, 2).len(), 5);
    outgoing.handle_status(&has(3, 1, 400)).unwrap();
    assert_eq!(rooms(&outgoing), [Room::Yes, Room::Yes]);
}

#[test]
fn large_payloads_are_sent_one_at_a_time() {
    let mut outgoing = outgoing_in_pieces();
    outgoing.limits.large_message = 150;
    outgoing.handle_status(&has(1, 1, 0)).unwrap();
    outgoing.push(single(200), MAILBOX, None, at(0));
    outgoing.push(single(180), OTHER, None, at(0));
    outgoing.push(single(30), StreamId::ANSWERS, None, at(0));
    let sent = sent_on(&mut outgoing, 2);
    assert_eq!(sent, [(MAILBOX, 100), (StreamId::ANSWERS, 30), (MAILBOX, 100)]);
    outgoing.handle_status(&has_of_streams(3, 2, 1)).unwrap();
    assert_eq!(sent_on(&mut outgoing, 4), [(OTHER, 100), (OTHER, 80)]);
}

#[test]
fn the_goodbye_follows_all_streams() {
    let mut outgoing = outgoing();
    outgoing.handle_status(&heard(1, 1)).unwrap();
    outgoing.push(single(10), OTHER, None, at(0));
    outgoing.say_goodbye();
    assert_eq!(sent_on(&mut outgoing, 2), [(OTHER, 10)]);
    assert!(!outgoing.is_settled());
    outgoing.handle_status(&has_of_streams(3, 1, 2)).unwrap();
    let goodbye = outgoing.poll_transmit(at(4)).unwrap();
    assert_eq!((goodbye.header.stream, goodbye.payload), (MAILBOX, Payload::GOODBYE));
    outgoing.handle_status(&has_of_streams(5, 2, 2)).unwrap();
    assert!(outgoing.is_settled());
}

/// A batch of small messages with these ids. Those with odd ids are sent with `or_return`.
fn ids(ids: &[i64]) -> Payload {
    let mut batch = Batch::default();
    for id in ids {
        let envelope = Envelope::to(Pid::new(2), "some message").with_id(*id);
        batch.push(&if id % 2 == 1 { envelope.or_return() } else { envelope });
    }
    batch.take()
}

fn ids_of(payload: Payload) -> Vec<i64> {
    let process = Incarnation::from_wire(OWN).unwrap();
    let envelopes = Envelopes::returned(payload, Pid::new(1), process, Pid::new(2), None);
    envelopes.map(|envelope| envelope.msg_id).collect()
}

#[test]
fn envelopes_for_a_replaced_process_return_and_the_others_keep_their_order() {
    let mut outgoing = outgoing();
    let peer_process = Incarnation::from_wire(PEER);
    outgoing.handle_status(&heard(1, 1)).unwrap();
    outgoing.push(ids(&[0, 1, 2]), MAILBOX, peer_process, at(0));
    let sent: Vec<_> = std::iter::from_fn(|| outgoing.poll_transmit(at(2))).collect();
    assert_eq!(sent.len(), 1);
    outgoing.push(ids(&[3, 5]), MAILBOX, peer_process, at(0));
    outgoing.push(ids(&[4, 6]), MAILBOX, peer_process, at(0));
    let other = PeerStatus { incarnation: Incarnation::from_wire(PEER + 1), ..heard(3, 1) };
    outgoing.handle_status(&other).unwrap();
    let back = std::iter::from_fn(|| outgoing.poll_dropped());
    let back: Vec<_> = back.map(|it| (ids_of(it.payload), it.reason, it.bound_to)).collect();
    let expected = [vec![1], vec![3, 5]].map(|ids| (ids, Reason::Restarted, peer_process));
    assert_eq!(back, expected);
    let frames = std::iter::from_fn(|| outgoing.poll_transmit(at(4)));
    let sent: Vec<_> = frames.map(|frame| (frame.header.missed, ids_of(frame.payload))).collect();
    assert_eq!(
        sent,
        [(0, vec![0, 2]), (0, vec![]), (0, vec![4, 6])],
        "the new process is not informed"
    );
    let stats = outgoing.stats(at(4));
    assert_eq!((stats.accepted, stats.in_flight, stats.dropped.restarted), (7, 4, 3));
}

#[test]
fn fewer_bytes_are_in_flight_while_a_stream_with_little_traffic_shares_the_connection() {
    let outgoing = outgoing();
    let frames = FrameSizes { min: 100, max: 10_000 };
    let limits = Limits { frames, window: 100_000, ..outgoing.limits };
    let mut outgoing = Outgoing::new(outgoing.ends, limits, at(0));
    outgoing.handle_status(&heard(0, 1)).unwrap();
    // Sends as much as the window allows, and acknowledges it immediately.
    let flight_at = |outgoing: &mut Outgoing, millis| {
        (0..1_200).for_each(|_| outgoing.push(single(100), MAILBOX, None, at(0)));
        while outgoing.poll_transmit(at(millis)).is_some() {}
        let flight = outgoing.streams[MAILBOX].flight();
        outgoing
            .handle_status(&has(
                millis,
                outgoing.streams[MAILBOX].end_of_sent().sequence.to_wire(),
                0,
            ))
            .unwrap();
        flight
    };
    // The window adapts to a fast link that is always full.
    for _ in 0..20 {
        let window = &mut outgoing.congestion;
        let (used, next) = (window.bytes(), Sequence::from_wire(2).unwrap());
        window.on_send((MAILBOX, Position::FIRST), false, used, at(0));
        let streams = acked(Position::start_of(next));
        window.on_ack(&Acknowledgement { streams, ..Acknowledgement::NONE }, used, at(1));
    }
    assert!(flight_at(&mut outgoing, 1) > 50_000);
    outgoing.push(single(10), OTHER, None, at(2));
    assert!((4_000..=5_000).contains(&flight_at(&mut outgoing, 2)));
    assert!((4_000..=5_000).contains(&flight_at(&mut outgoing, 21)));
    assert!(flight_at(&mut outgoing, 22) > 50_000);
}
