//! Streams do not wait for each other.

use super::fragments::{partial_ack, sent_fragments, single, with_small_frames};
use super::*;

/// Sends every frame that is due. Returns the stream and the length of each, without heartbeats.
pub(super) fn sent_on(outgoing: &mut OutgoingLink, millis: u64) -> Vec<(StreamId, usize)> {
    data_frames(outgoing, millis).map(|frame| (frame.header.stream, frame.payload.len())).collect()
}

/// Returns a status that acknowledges the payloads before `mailbox` on the mailbox's stream, and
/// those before `other` on the stream `OTHER`.
fn ack_of_streams(millis: u64, mailbox: u64, other: u64) -> PeerStatus {
    let mut status = ack(millis, mailbox);
    let next = StreamPosition::start_of(SequenceNumber::from_wire(other).unwrap());
    status.received_ack.streams[OTHER] = StreamProgress::up_to(next);
    status
}

#[test]
fn streams_take_turns_frame_by_frame() {
    let mut outgoing = with_small_frames();
    outgoing.push(single(950), MAILBOX, None, at(0));
    outgoing.push(single(20), OTHER, None, at(0));
    outgoing.push(single(30), OTHER, None, at(0));
    let sent = sent_on(&mut outgoing, 2);
    assert_eq!(sent[..4], [(MAILBOX, 100), (OTHER, 20), (MAILBOX, 100), (OTHER, 30)]);
}

/// A stream may send several small frames in one turn, but only about as many bytes as one fragment
/// holds. On a slow link, longer turns would keep the other streams waiting too long.
#[test]
fn small_frames_share_a_turn_up_to_the_size_of_one_fragment() {
    let frames = FrameSizes { min: 500, max: 500 };
    let limits = LinkLimits { frames, window: 10_000, ..*outgoing().transmitter.limits() };
    let mut outgoing = OutgoingLink::new(ends(), limits, at(0));
    outgoing.handle_status(&partial_ack(1, 1, 0)).unwrap();
    outgoing.push(single(1_000), OTHER, None, at(0));
    for _ in 0..10 {
        outgoing.push(single(10), MAILBOX, None, at(0));
    }
    let small = (MAILBOX, 10);
    let fragment = (OTHER, 500);
    let sent = sent_on(&mut outgoing, 2);
    assert_eq!(sent, [small, small, small, small, fragment, small, small, small, small]);
}

/// On a slow link, each acknowledgement frees space for only one small frame. If a busy stream kept
/// its turn for many small frames, the other streams would wait for as many acknowledgements.
#[test]
fn a_small_frame_waits_for_only_one_frame_of_a_busy_stream() {
    let mut outgoing = connected();
    for _ in 0..20 {
        outgoing.push(single(10), MAILBOX, None, at(0));
    }
    sent_on(&mut outgoing, 2);
    outgoing.push(single(10), OTHER, None, at(3));
    outgoing.handle_status(&ack(4, 3)).unwrap();
    assert!(sent_on(&mut outgoing, 4).contains(&(OTHER, 10)));
}

#[test]
fn answers_are_sent_although_the_other_streams_fill_the_congestion_window() {
    let mut outgoing = with_small_frames();
    outgoing.push(single(950), MAILBOX, None, at(0));
    sent_on(&mut outgoing, 2);
    outgoing.push(single(100), OTHER, None, at(3));
    outgoing.push(single(30), StreamId::ANSWERS, None, at(3));
    outgoing.push(single(40), StreamId::ANSWERS, None, at(3));
    assert_eq!(sent_on(&mut outgoing, 3), [(StreamId::ANSWERS, 30), (StreamId::ANSWERS, 40)]);
}

/// A probe shrinks the congestion window, to measure the transit time while the network's queues
/// are empty. A message that travels behind many answers must not provide that measurement, because
/// its transit time includes the wait behind them.
#[test]
fn a_message_does_not_end_a_probe_while_answers_are_still_in_flight() {
    let answers = StreamId::ANSWERS;
    let frames = FrameSizes { min: 100, max: 100_000 };
    let limits = LinkLimits { frames, window: 100_000, ..*outgoing().transmitter.limits() };
    let mut outgoing = OutgoingLink::new(ends(), limits, at(0));
    let mut status = ack(0, 1);
    outgoing.handle_status(&status).unwrap();
    for _ in 0..200 {
        outgoing.push(single(100), answers, None, at(0));
    }
    // The window grows for four round trips.
    for millis in 1..=4 {
        sent_on(&mut outgoing, millis);
        status.heard_at = at(millis);
        status.received_ack.streams[answers] =
            StreamProgress::up_to(outgoing.streams[answers].next());
        outgoing.handle_status(&status).unwrap();
    }

    // More than ten seconds later, the shortest transit time has expired, so the next
    // acknowledgement starts a probe. It covers only half of the frames in flight.
    let sent = data_frames(&mut outgoing, 11_000).map(|frame| frame.header.position);
    let sent: Vec<_> = sent.collect();
    status.heard_at = at(11_001);
    status.received_ack.streams[answers] = StreamProgress::up_to(sent[sent.len() / 2]);
    outgoing.handle_status(&status).unwrap();
    let during_probe = outgoing.transmitter.congestion().bytes();
    assert!(outgoing.streams[answers].flight() > during_probe);

    outgoing.push(single(10), MAILBOX, None, at(11_001));
    assert_eq!(sent_on(&mut outgoing, 11_001), [(MAILBOX, 10)]);
    status.received_ack.streams[MAILBOX] = StreamProgress::up_to(outgoing.streams[MAILBOX].next());
    outgoing.handle_status(&status).unwrap();
    assert_eq!(outgoing.transmitter.congestion().bytes(), during_probe);
}

#[test]
fn a_gap_rewinds_one_stream_once_per_epoch() {
    let mut outgoing = connected();
    outgoing.push(single(10), MAILBOX, None, at(0));
    outgoing.push(single(20), OTHER, None, at(0));
    assert_eq!(sent_on(&mut outgoing, 2), [(MAILBOX, 10), (OTHER, 20)]);
    let mut gap = ack(3, 1);
    gap.received_ack.streams[OTHER].nack = Some(outgoing.streams[OTHER].epoch);
    outgoing.handle_status(&gap).unwrap();
    assert_eq!(sent_on(&mut outgoing, 4), [(OTHER, 20)]);
    outgoing.handle_status(&gap).unwrap();
    assert_eq!(sent_on(&mut outgoing, 5), []);
}

/// If a stream's last frame is lost, the peer notices that only through a reminder on the same
/// stream. Frames of other streams do not reveal the loss.
#[test]
fn progress_in_one_stream_does_not_postpone_the_reminder_of_another() {
    let mut outgoing = connected();
    outgoing.push(single(10), OTHER, None, at(0));
    sent_on(&mut outgoing, 2);
    for (next, millis) in [(2, 10), (3, 70)] {
        outgoing.push(single(10), MAILBOX, None, at(millis));
        sent_on(&mut outgoing, millis);
        outgoing.handle_status(&ack(millis + 50, next)).unwrap();
    }
    outgoing.push(single(10), MAILBOX, None, at(150));
    sent_on(&mut outgoing, 150);

    assert_eq!(outgoing.poll_timeout(at(150)), Some(at(152)));
    let reminder = outgoing.poll_transmit(at(152)).unwrap().header;
    assert!(reminder.stream == OTHER && reminder.wants_ack);
    assert_eq!(outgoing.poll_transmit(at(152)), None, "the other stream is not overdue");
}

#[test]
fn large_payloads_take_turns_although_one_stream_always_has_one_under_way() {
    let mut outgoing = connected();
    outgoing.change_limits(|limits| limits.large_message = 50);
    outgoing.push(single(60), MAILBOX, None, at(0));
    assert_eq!(sent_on(&mut outgoing, 2), [(MAILBOX, 60)]);

    outgoing.push(single(70), MAILBOX, None, at(3));
    outgoing.push(single(80), OTHER, None, at(3));
    outgoing.push(single(90), OTHER, None, at(3));
    assert_eq!(sent_on(&mut outgoing, 3), []);
    outgoing.handle_status(&ack_of_streams(4, 2, 1)).unwrap();
    assert_eq!(sent_on(&mut outgoing, 4), [(OTHER, 80)]);
    outgoing.handle_status(&ack_of_streams(5, 2, 2)).unwrap();
    assert_eq!(sent_on(&mut outgoing, 5), [(MAILBOX, 70)]);
}

#[test]
fn small_frames_and_answers_do_not_pass_on_the_turn_for_a_large_payload() {
    let busy = StreamId::of_outbox(0);
    let waiting = StreamId::of_outbox(1);
    let mut outgoing = connected();
    outgoing.change_limits(|limits| limits.large_message = 50);
    outgoing.push(single(60), busy, None, at(0));
    assert_eq!(sent_on(&mut outgoing, 2), [(busy, 60)]);

    outgoing.push(single(70), busy, None, at(3));
    outgoing.push(single(80), waiting, None, at(3));
    outgoing.push(single(10), MAILBOX, None, at(3));
    outgoing.push(single(90), StreamId::ANSWERS, None, at(3));
    assert_eq!(sent_on(&mut outgoing, 3), [(StreamId::ANSWERS, 90), (MAILBOX, 10)]);

    let mut status = ack(4, 2);
    status.received_ack.streams[busy] = StreamProgress::up_to(outgoing.streams[busy].next());
    outgoing.handle_status(&status).unwrap();
    assert_eq!(sent_on(&mut outgoing, 4), [(waiting, 80)]);
}

#[test]
fn a_full_stream_leaves_room_in_another() {
    let mut outgoing = with_small_frames();
    outgoing.change_limits(|limits| {
        *limits = LinkLimits { window: 10_000, min_window: 700, ..*limits }
    });
    let verdicts = |outgoing: &OutgoingLink| [MAILBOX, OTHER].map(|it| verdict(outgoing, it, 2));
    outgoing.push(single(650), MAILBOX, None, at(0));
    outgoing.push(single(100), MAILBOX, None, at(0));
    assert_eq!(verdicts(&outgoing), [SendVerdict::Wait, SendVerdict::Queue]);
    assert_eq!(sent_fragments(&mut outgoing, 2).len(), 5);
    outgoing.handle_status(&partial_ack(3, 1, 400)).unwrap();
    assert_eq!(verdicts(&outgoing), [SendVerdict::Queue, SendVerdict::Queue]);
}

#[test]
fn the_goodbye_does_not_wait_for_questions() {
    let mut outgoing = connected();
    outgoing.push(single(10), StreamId::QUESTIONS, None, at(0));
    assert_eq!(sent_on(&mut outgoing, 2), [(StreamId::QUESTIONS, 10)]);
    outgoing.say_goodbye(ServerPhase::ShuttingDown);
    assert_eq!(outgoing.poll_transmit(at(3)).unwrap().payload, Payload::GOODBYE);
}

#[test]
fn the_goodbye_follows_all_other_streams() {
    let ack_with_answer = |millis, mailbox| {
        let mut status = ack(millis, mailbox);
        let next = StreamPosition::start_of(SequenceNumber::from_wire(2).unwrap());
        status.received_ack.streams[StreamId::ANSWERS] = StreamProgress::up_to(next);
        status
    };
    let mut outgoing = connected();
    outgoing.push(single(10), StreamId::ANSWERS, None, at(0));
    outgoing.say_goodbye(ServerPhase::Finished);
    assert_eq!(sent_on(&mut outgoing, 2), [(StreamId::ANSWERS, 10)]);
    assert!(!outgoing.lifecycle().is_settled());
    outgoing.handle_status(&ack_with_answer(3, 1)).unwrap();
    let goodbye = outgoing.poll_transmit(at(4)).unwrap();
    assert_eq!(goodbye.header.stream, MAILBOX);
    assert_eq!(goodbye.payload, Payload::GOODBYE);
    outgoing.handle_status(&ack_with_answer(5, 2)).unwrap();
    assert!(outgoing.lifecycle().is_settled());
}

#[test]
fn fewer_bytes_are_in_flight_while_a_stream_with_little_traffic_shares_the_connection() {
    let outgoing = outgoing();
    let frames = FrameSizes { min: 100, max: 10_000 };
    let limits = LinkLimits { frames, window: 100_000, ..*outgoing.transmitter.limits() };
    let mut outgoing = OutgoingLink::new(outgoing.ends(), limits, at(0));
    outgoing.handle_status(&ack(0, 1)).unwrap();
    // Sends as much as the window allows, and acknowledges it immediately.
    let flight_at = |outgoing: &mut OutgoingLink, millis| {
        for _ in 0..1_200 {
            outgoing.push(single(100), MAILBOX, None, at(0));
        }
        while outgoing.poll_transmit(at(millis)).is_some() {}
        let flight = outgoing.streams[MAILBOX].flight();
        let next = outgoing.streams[MAILBOX].end_of_sent().sequence.to_wire();
        outgoing.handle_status(&partial_ack(millis, next, 0)).unwrap();
        flight
    };
    // The window adapts to a fast link that is always full.
    for _ in 0..20 {
        let window = outgoing.transmitter.congestion_mut();
        let used = window.bytes();
        let next = SequenceNumber::from_wire(2).unwrap();
        let start = FrameStart { stream: MAILBOX, position: StreamPosition::FIRST };
        window.handle_sent(start, false, used, at(0));
        let streams = acked(StreamPosition::start_of(next));
        window.handle_ack(&Acknowledgement { streams, ..Acknowledgement::NONE }, used, at(1));
    }
    assert!(flight_at(&mut outgoing, 1) > 50_000);
    outgoing.push(single(10), OTHER, None, at(2));
    assert!((4_000..=5_000).contains(&flight_at(&mut outgoing, 2)));
    assert!((4_000..=5_000).contains(&flight_at(&mut outgoing, 21)));
    assert!(flight_at(&mut outgoing, 22) > 50_000);
}
