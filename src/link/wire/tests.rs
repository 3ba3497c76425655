//! Encoding and decoding preserve frames. Invalid bytes do no harm: nothing panics, and no memory
//! is allocated for a length that a header only claims.

mod golden;

use fastrand::Rng;

use super::*;
use crate::id::Incarnation;
use crate::link::frame::LastSlots;
use crate::message::Envelope;
use crate::tests::fixtures::{OWN, PEER, ends, for_each_seed, header, pack, process};

fn any_envelope(rng: &mut Rng) -> Envelope {
    let delivery = DeliveryOptions::from_wire(rng.u8(..));
    // An id often equals the previous one, or follows it.
    let ids = [0, 1, 2, i64::MAX, i64::MIN, rng.i64(..)];
    Envelope {
        to: if rng.bool() { Recipient::Broadcast } else { PEER.into() },
        from: OWN,
        incarnation: Incarnation::of(process(7)),
        bound_to: Incarnation::of(process(2)),
        msg_id: rng.choice(ids).unwrap(),
        msg: (0..rng.usize(..40)).map(|_| rng.u8(..)).collect(),
        delivery,
        role: rng
            .choice([EnvelopeRole::MESSAGE, EnvelopeRole::QUESTION, EnvelopeRole::ANSWER])
            .unwrap(),
    }
}

fn any_envelopes(rng: &mut Rng) -> Vec<Envelope> {
    (0..rng.usize(..20)).map(|_| any_envelope(rng)).collect()
}

fn any_payload(rng: &mut Rng) -> Payload {
    let Envelope { to, msg_id, role, msg, .. } = any_envelope(rng);
    match rng.u8(..5) {
        0 => Payload::HEARTBEAT,
        1 => Payload::GOODBYE,
        2 => Payload::single(PayloadKind::Single { to, msg_id, role }, DeliveryOptions::NONE, msg),
        3 => pack(&any_envelopes(rng)),
        _ => split(pack(&any_envelopes(rng)), |slot| slot.length % 2 == 0).kept,
    }
}

/// Returns a frame with any flags, and a payload or a fragment of one.
fn any_frame(rng: &mut Rng) -> Frame {
    let mut header = FrameHeader {
        to: PEER,
        stream: StreamId::from_wire(rng.u8(..STREAMS as u8)).unwrap(),
        missed: MissedCounts { all: rng.u64(1 << 32..), ordinary: rng.u32(..).into() },
        wants_ack: rng.bool(),
        phase: rng
            .choice([ServerPhase::Running, ServerPhase::ShuttingDown, ServerPhase::Finished])
            .unwrap(),
        settled: rng.bool(),
        resumed: rng.bool(),
        urgent: rng.bool(),
        ..golden::header_of_all_fields()
    };
    header.acknowledgement.inbox = rng
        .choice([InboxState::Open, InboxState::Closed, InboxState::Ended, InboxState::Removed])
        .unwrap();
    header.acknowledgement.knows_closed = rng.bool();
    let mut payload = any_payload(rng);
    if payload.len() > 1 && rng.bool() {
        header.position.offset = rng.u32(..payload.whole_len);
        payload = payload.slice(header.position.offset as usize, rng.usize(..payload.len()));
    }
    Frame { header, payload }
}

#[test]
fn decoding_reverses_encoding() {
    for_each_seed(|rng| {
        let mut frame = any_frame(rng);
        let header = encode_header(&frame.header, &frame.payload);
        if matches!(frame.payload.kind, PayloadKind::Batch { .. }) {
            frame.payload.last_slots = LastSlots::NONE;
        }
        assert_eq!(decode(&header, frame.payload.body.clone()), Ok(frame));
    });
}

#[test]
fn returned_envelopes_equal_the_sent_ones_but_are_addressed_to_the_peer() {
    for_each_seed(|rng| {
        let sent = any_envelopes(rng);
        let returned = EnvelopeIter::returned(pack(&sent), ends(), Some(process(2)));
        let all_fields = |it: Envelope| (it.incarnation, it.bound_to, it.delivery, it.role, it);
        let expected = sent.into_iter().map(|it| Envelope { to: PEER.into(), ..it });
        assert!(returned.map(all_fields).eq(expected.map(all_fields)));
    });
}

/// The receiver acknowledges envelopes by their slot (position) in a batch. Both servers must agree
/// on the slots, even if the sender has since taken envelopes out of its copy of the batch.
#[test]
fn envelopes_keep_their_slots_when_others_are_taken_out() {
    for_each_seed(|rng| {
        let sent = any_envelopes(rng);
        let is_taken = |length: usize| length.is_multiple_of(3);
        let kept = split(pack(&sent), |slot| is_taken(slot.length)).kept;
        let entered = rng.usize(..=sent.len());
        let expected = sent[entered..].iter().filter(|it| !is_taken(it.msg.len())).cloned();
        let expected: Vec<_> = expected.collect();

        let mut resumed = EnvelopeIter::received(kept.clone(), OWN, process(7), PEER);
        resumed.skip_to(entered as u32);
        assert_eq!(resumed.collect::<Vec<_>>(), expected);
        let rest = split(kept, |slot| (slot.index as usize) < entered).kept;
        assert_eq!(
            EnvelopeIter::received(rest, OWN, process(7), PEER).collect::<Vec<_>>(),
            expected
        );
    });
}

#[test]
fn received_envelopes_show_their_options_and_roles() {
    for_each_seed(|rng| {
        let sent = any_envelopes(rng);
        let received: Vec<_> = EnvelopeIter::received(pack(&sent), OWN, process(7), PEER).collect();
        assert_eq!(received, sent);
        for (received, sent) in received.iter().zip(&sent) {
            assert_eq!(received.delivery, sent.delivery);
            assert_eq!(received.is_question(), sent.is_question());
            assert_eq!(received.role.is_received_answer(), sent.role == EnvelopeRole::ANSWER);
            assert_eq!(received.role.to_wire(), 0, "a received role is not sent again");
        }
    });
}

/// The decoder rejects a corrupt frame, unless the corruption makes it another valid frame.
#[test]
fn corrupt_frame_does_no_harm() {
    for_each_seed(|rng| {
        let Frame { header, payload } = any_frame(rng);
        let bytes = [&encode_header(&header, &payload)[..], &payload.body].concat();
        for at in 0..bytes.len() {
            let mut bytes = bytes.clone();
            bytes[at] ^= rng.u8(1..);
            let body = bytes.split_off(HEADER_LEN).into();
            let Ok(Frame { header, payload }) = decode(&bytes, body) else { continue };
            // The decoder ignores the unused flags.
            bytes[7] &= 0x0f;
            assert_eq!(bytes, encode_header(&header, &payload));
            let claimed = payload.envelopes();
            assert_eq!(
                EnvelopeIter::received(payload, OWN, process(1), PEER).count() as u64,
                claimed
            );
        }
    });
}

/// After a change of the wire format, the decoder would reject an outdated corpus at once, so
/// fuzzing with that corpus would test nothing.
#[test]
fn the_valid_inputs_of_the_fuzz_corpus_decode() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/decoder/valid");
    let mut kinds = std::collections::BTreeSet::new();
    for file in std::fs::read_dir(folder).unwrap() {
        let path = file.unwrap().path();
        let mut header = std::fs::read(&path).unwrap();
        let body = header.split_off(HEADER_LEN);
        let frame = decode(&header, body.into());
        let frame = frame.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        kinds.insert(KindFields::of(frame.payload.kind).kind);
    }
    assert!(kinds.into_iter().eq([KIND_HEARTBEAT, KIND_BATCH, KIND_SINGLE, KIND_GOODBYE]));
}

#[test]
fn truncated_header_is_rejected() {
    let header = encode_header(&header(5), &Payload::HEARTBEAT);
    for length in 0..HEADER_LEN {
        assert_eq!(decode(&header[..length], Bytes::new()), Err(DecodeError::HeaderLength(length)));
    }
}

#[test]
fn heartbeat_and_goodbye_with_invalid_fields_are_rejected() {
    let other_kind = DecodeError::Field("kind");
    for (at, bits, error) in [
        (5, FLAG_BROADCAST, other_kind),
        (5, FLAG_QUESTION, other_kind),
        (5, FLAG_ANSWER, other_kind),
        (6, STREAMS as u8, DecodeError::Field("stream")),
        (ENVELOPES_OFFSET, 1, other_kind),
        (72, 1, other_kind), // a `msg_id`
        (LENGTH_OFFSET, 1, DecodeError::Body),
        (64, 1, DecodeError::Field("missed")),
    ] {
        for payload in [Payload::HEARTBEAT, Payload::GOODBYE] {
            let mut header = encode_header(&header(5), &payload);
            header[at] |= bits;
            assert_eq!(decode(&header, Bytes::new()), Err(error), "{bits} in byte {at}");
        }
    }
}

#[test]
fn arrival_beyond_the_last_sequence_is_rejected() {
    let last = SequenceNumber::FIRST.plus(usize::MAX);
    let mut header = header(5);
    header.acknowledgement.streams[0] = StreamProgress::up_to(StreamPosition::start_of(last));
    let mut bytes = encode_header(&header, &Payload::HEARTBEAT);
    assert!(decode(&bytes, Bytes::new()).is_ok());
    // Claim that one payload waits for the inbox, which puts `arrived` beyond the last valid
    // sequence number.
    bytes[136] = 1;
    assert_eq!(decode(&bytes, Bytes::new()), Err(DecodeError::Field("arrived")));
}

#[test]
fn other_versions_are_reported_whatever_the_length_of_the_header() {
    for length in [4, 124, HEADER_LEN, 400] {
        let mut header = vec![0; length];
        header[..4].copy_from_slice(b"rcl\x01");
        assert_eq!(decode(&header, Bytes::new()), Err(DecodeError::Version(1)));
    }
}

#[test]
fn goodbye_with_a_body_is_rejected() {
    let header = encode_header(&header(5), &Payload::GOODBYE);
    assert_eq!(decode(&header, Bytes::from_static(b"x")), Err(DecodeError::Body));
}

#[test]
fn fragment_outside_its_payload_is_rejected() {
    let decode_at = |offset: u32, body: &'static [u8], len: u32| {
        let kind = PayloadKind::Batch { envelopes: 1 };
        let body = Bytes::from_static(body);
        let payload = Payload { whole_len: len, body, ..Payload::empty(kind) };
        let position = StreamPosition { offset, ..header(5).position };
        let header = encode_header(&FrameHeader { position, ..header(5) }, &payload);
        decode(&header, payload.body).map(|frame| frame.payload.len())
    };
    assert_eq!(decode_at(7, b"abc", 10), Ok(3));
    assert_eq!(decode_at(8, b"abc", 10), Err(DecodeError::Body));
    assert_eq!(decode_at(u32::MAX, b"abc", 10), Err(DecodeError::Body));
    assert_eq!(decode_at(3, b"", 10), Err(DecodeError::Body));
    assert_eq!(decode_at(1, b"abc", 3), Err(DecodeError::Body));
}

#[test]
fn numbers_out_of_range_are_rejected() {
    let header = encode_header(&header(5), &Payload::HEARTBEAT);
    for (at, field) in [(32, "sequence"), (40, "base"), (128, "next"), (296, "next")] {
        for edge in [0, u64::MAX, u64::MAX / 2 + 1] {
            let mut header = header;
            header[at..at + 8].copy_from_slice(&edge.to_le_bytes());
            assert_eq!(decode(&header, Bytes::new()), Err(DecodeError::Field(field)));
        }
    }
}

#[test]
fn repeated_and_consecutive_ids_take_no_space() {
    let sent = |ids: &[i64]| {
        let envelopes: Vec<_> = ids.iter().map(|id| Envelope::broadcast("").with_id(*id)).collect();
        pack(&envelopes).body.len()
    };
    assert_eq!(sent(&[0, 0, 0]), 12);
    assert_eq!(sent(&[7, 8, 9, 9]), 8 + 16);
    assert_eq!(sent(&[i64::MAX, i64::MIN]), 8 + 8);
    assert_eq!(sent(&[3, 2]), 2 * ENVELOPE_OVERHEAD);
}

#[test]
fn placeholder_is_no_envelope_and_has_no_other_bits() {
    let envelopes = |body| decode_batch(Bytes::from_static(body)).map(|batch| batch.envelopes());
    assert_eq!(envelopes(&[0b010, 0, 0, 0]), Some(1));
    assert_eq!(envelopes(&[0b110, 0, 0, 0]), Some(0));
    assert_eq!(envelopes(&[0b111, 0, 0, 0]), None);
}

#[test]
fn small_batch_after_a_large_one_takes_little_memory() {
    let mut batch = BatchBuilder::default();
    for _ in 0..5_000 {
        batch.push(&Envelope::broadcast("warm"));
    }
    batch.take();
    batch.push(&Envelope::broadcast("x"));
    let capacity = Vec::from(batch.take().body).capacity();
    assert!(capacity < 64, "{capacity} bytes");
}

#[test]
fn envelope_is_never_both_question_and_answer() {
    let both = EnvelopeRole::QUESTION.to_wire() | EnvelopeRole::ANSWER.to_wire();
    assert_eq!(EnvelopeRole::from_wire(both), None);
    assert_eq!(EnvelopeRole::from_wire(!both), Some(EnvelopeRole::MESSAGE));
    let envelope =
        Envelope { role: EnvelopeRole::QUESTION, ..Envelope::to(Pid::new(2), "who leads?") };
    let mut body = pack(&[envelope]).body.to_vec();
    body[0] |= both;
    assert_eq!(decode_batch(body.into()), None);
    let single_flags = FLAG_QUESTION | FLAG_ANSWER;
    let single = KindFields { kind: KIND_SINGLE, envelopes: 0, msg_id: 0, single_flags };
    assert_eq!(single.decode(Pid::new(1)), Err(DecodeError::Field("flags")));
}

#[test]
fn the_unused_flags_are_sent_as_zero_and_ignored_on_receipt() {
    for_each_seed(|rng| {
        let frame = any_frame(rng);
        let mut header = encode_header(&frame.header, &frame.payload);
        let expected = decode(&header, frame.payload.body.clone()).unwrap();
        assert_eq!(header[7] >> 4, 0);
        header[7] |= rng.u8(1..16) << 4;
        assert_eq!(decode(&header, frame.payload.body), Ok(expected));
    });
}
