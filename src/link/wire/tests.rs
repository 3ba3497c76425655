//! Encoding and decoding preserve frames. Invalid bytes do no harm: nothing panics, and no memory
//! is allocated for a length that a header only claims.

mod golden;
mod kinds;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::id::Session;
use crate::message::Envelope;

fn bytes(most: usize) -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..most).prop_map(Bytes::from)
}

fn recipient(to: Pid) -> impl Strategy<Value = Recipient> {
    any::<bool>().prop_map(
        move |broadcast| {
            if broadcast { Recipient::Broadcast } else { Recipient::Peer(to) }
        },
    )
}

fn role() -> impl Strategy<Value = Role> {
    prop_oneof![Just(Role::MESSAGE), Just(Role::QUESTION), Just(Role::ANSWER)]
}

/// Ids that often equal the previous one, or follow it.
fn msg_id() -> impl Strategy<Value = i64> {
    prop_oneof![0..3_i64, any::<i64>(), Just(i64::MAX), Just(i64::MIN)]
}

fn envelopes(from: Pid, to: Pid) -> impl Strategy<Value = Vec<Envelope>> {
    let delivery = any::<u8>().prop_map(Delivery::from_wire);
    let envelope = (recipient(to), msg_id(), bytes(40), delivery, role());
    let envelope = envelope.prop_map(move |(to, msg_id, msg, delivery, role)| {
        let session = Session::of(process(if delivery.is_bound() { 2 } else { 1 }));
        Envelope { to, from, session, msg_id, msg, delivery, role }
    });
    prop::collection::vec(envelope, 1..20)
}

fn process(number: u64) -> Incarnation {
    Incarnation::from_wire(number).unwrap()
}

/// Returns the envelopes of a payload from the first server to the second, as if undelivered.
fn returned(payload: Payload) -> Vec<Envelope> {
    let (own, peer) = (Pid::new(1), Pid::new(2));
    Envelopes::returned(payload, own, process(1), peer, Some(process(2))).collect()
}

fn batch(envelopes: &[Envelope]) -> Payload {
    let mut batch = Batch::default();
    envelopes.iter().for_each(|envelope| batch.push(envelope));
    batch.take()
}

fn payload(to: Pid) -> impl Strategy<Value = Payload> {
    let single = (recipient(to), any::<i64>(), role(), bytes(100));
    let single = single.prop_map(|(to, msg_id, role, msg)| {
        Payload::single(Kind::Single { to, msg_id, role }, Delivery::NONE, msg)
    });
    prop_oneof![
        Just(Payload::HEARTBEAT),
        Just(Payload::GOODBYE),
        Just(Payload::empty(Kind::Batch { envelopes: 0 })),
        single,
        envelopes(Pid::new(1), to).prop_map(|envelopes| batch(&envelopes)),
    ]
}

/// A payload or a part of it, with its offset.
fn piece(to: Pid) -> impl Strategy<Value = (Payload, u32)> {
    (payload(to), any::<(u32, usize)>()).prop_map(|(payload, (offset, max))| {
        if payload.len() < 2 {
            return (payload, 0);
        }
        let offset = offset as usize % payload.len();
        (payload.piece(offset, max % payload.len()), offset as u32)
    })
}

fn position() -> impl Strategy<Value = Position> {
    (sequence(), any::<u32>()).prop_map(|(sequence, offset)| Position { sequence, offset })
}

fn progress() -> impl Strategy<Value = Progress> {
    let progress = (position(), any::<u32>());
    progress.prop_map(|(next, nack)| Progress { next, nack: Epoch::from_wire(nack) })
}

fn sequence() -> impl Strategy<Value = Sequence> {
    (1..=u64::MAX / 2).prop_map(|number| Sequence::from_wire(number).unwrap())
}

prop_compose! {
    fn acknowledgement()(
        of in any::<u64>(),
        streams in prop::array::uniform8(progress()),
        silence in any::<u32>(),
        delay in any::<u32>(),
        intake in prop_oneof![Just(Intake::Open), Just(Intake::Closed), Just(Intake::Ended)],
    ) -> Acknowledgement {
        Acknowledgement {
            of: Incarnation::from_wire(of),
            streams,
            silence: Silence::from_wire(silence),
            intake,
            delay: Stamp::from_wire(delay),
        }
    }
}

prop_compose! {
    fn header()(
        pids in any::<(u32, u32)>(),
        cluster in any::<u64>(),
        incarnation in 1..=u64::MAX,
        indices in (sequence(), sequence()),
        epoch in 1..=u32::MAX,
        missed in any::<u64>(),
        stream in 0..STREAMS as u16,
        max_message in any::<u32>(),
        wants_ack in prop_oneof![Just(false), Just(true)],
        (settled, resumed) in any::<(bool, bool)>(),
        stamp in any::<u32>(),
        acknowledgement in acknowledgement(),
    ) -> Header {
        Header {
            cluster: ClusterId::from_wire(cluster),
            from: Pid::new(pids.0),
            to: Pid::new(pids.1),
            incarnation: Incarnation::from_wire(incarnation).unwrap(),
            stream: StreamId::from_wire(stream).unwrap(),
            position: Position::start_of(indices.0.max(indices.1)),
            base: indices.0.min(indices.1),
            epoch: Epoch::from_wire(epoch).unwrap(),
            missed,
            max_message,
            wants_ack,
            stamp: Stamp::from_wire(stamp),
            settled,
            resumed,
            acknowledgement,
        }
    }
}

fn frame() -> impl Strategy<Value = Frame> {
    header().prop_flat_map(|header| {
        piece(header.to).prop_map(move |(payload, offset)| {
            let position = Position { offset, ..header.position };
            Frame { header: Header { position, ..header }, payload }
        })
    })
}

fn encode(frame: &Frame) -> ([u8; HEADER_LEN], Bytes) {
    (encode_header(&frame.header, &frame.payload), frame.payload.clone().body)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn decoding_reverses_encoding(frame in frame()) {
        let (header, body) = encode(&frame);
        prop_assert_eq!(decode(&header, body), Ok(frame));
    }

    #[test]
    fn batches_preserve_envelopes_and_their_order(envelopes in envelopes(Pid::new(1), Pid::new(2))) {
        let payload = batch(&envelopes);
        let back = returned(payload.clone());
        prop_assert_eq!(&back, &envelopes);
        for (back, sent) in back.iter().zip(&envelopes) {
            prop_assert_eq!((back.session, back.delivery), (sent.session, sent.delivery));
            prop_assert_eq!(back.role, sent.role);
        }
        prop_assert_eq!(payload.delivery.is_for_one_process(), envelopes.iter().any(|it| it.delivery.is_for_one_process()));
        // The receiver does not learn the delivery options.
        let received = Envelopes::received(payload, Pid::new(1), process(3), Pid::new(2));
        for (received, sent) in received.zip(&envelopes) {
            prop_assert_eq!(received.session, Session::of(process(3)));
            prop_assert_eq!(received.delivery, Delivery::default());
            prop_assert_eq!(received.is_question(), sent.is_question());
            prop_assert_eq!(received.role.answers(), sent.role == Role::ANSWER);
            prop_assert_eq!(received.role.to_wire(), 0, "a received role is not sent again");
            prop_assert_eq!((received.to, received.msg_id), (sent.to, sent.msg_id));
        }
    }

    #[test]
    fn truncated_header_is_rejected(frame in frame()) {
        let (header, body) = encode(&frame);
        for length in 0..HEADER_LEN {
            let error = DecodeError::HeaderLength(length);
            prop_assert_eq!(decode(&header[..length], body.clone()), Err(error));
        }
    }

    #[test]
    fn truncated_batch_is_a_fragment(envelopes in envelopes(Pid::new(1), Pid::new(2)), header in header()) {
        let frame = Frame { header, payload: batch(&envelopes) };
        let (header, body) = encode(&frame);
        prop_assert_eq!(decode(&header, Bytes::new()), Err(DecodeError::Body));
        for length in 1..body.len() {
            let frame = decode(&header, body.slice(..length));
            prop_assert!(frame.unwrap().payload.is_fragment());
        }
    }

    #[test]
    fn pieces_of_a_payload_can_be_assembled(payload in payload(Pid::new(2)), max in 1..60_usize) {
        let mut body = Vec::new();
        while body.len() < payload.len() {
            let piece = payload.piece(body.len(), max);
            prop_assert!((1..=max).contains(&piece.len()));
            body.extend_from_slice(&piece.body);
            prop_assert_eq!((piece.kind, piece.whole_len), (payload.kind, payload.whole_len));
        }
        prop_assert_eq!(whole(payload.kind, body.into()), Some(payload));
    }

    #[test]
    fn batches_can_be_split_by_size(envelopes in envelopes(Pid::new(1), Pid::new(2)), max in 0..40_usize) {
        let (small, large) = split(batch(&envelopes), |_, length| length > max);
        let (over, under): (Vec<_>, _) = envelopes.into_iter().partition(|it| it.msg.len() > max);
        prop_assert_eq!((small, large), (batch(&under), batch(&over)));
    }

    /// If a damaged frame can be decoded, it contains as many envelopes as it claims.
    #[test]
    fn damaged_bytes_do_no_harm(frame in frame(), damage in 1..=u8::MAX) {
        let (header, body) = encode(&frame);
        for at in 0..header.len() + body.len() {
            let (mut header, mut body) = (header, body.to_vec());
            match at.checked_sub(HEADER_LEN) {
                None => header[at] ^= damage,
                Some(at) => body[at] ^= damage,
            }
            if let Ok(frame) = decode(&header, body.into()) {
                let promised = frame.payload.envelopes();
                let envelopes = Envelopes::received(frame.payload, Pid::new(1), process(1), Pid::new(2));
                prop_assert_eq!(envelopes.count() as u64, promised);
            }
        }
    }

    #[test]
    fn random_bytes_are_rejected(header in prop::collection::vec(any::<u8>(), 0..300), body in bytes(100)) {
        prop_assert!(decode(&header, body).is_err());
    }
}

#[test]
fn other_versions_are_reported_whatever_the_length_of_the_header() {
    for length in [4, 124, HEADER_LEN, 300] {
        let mut header = vec![0; length];
        header[..4].copy_from_slice(b"rcl\x01");
        assert_eq!(decode(&header, Bytes::new()), Err(DecodeError::Version(1)));
    }
}

#[test]
fn unknown_stream_is_rejected() {
    let mut header = encode_header(&any_header(), &Payload::HEARTBEAT);
    header[6] = STREAMS as u8;
    assert_eq!(decode(&header, Bytes::new()), Err(DecodeError::Field("stream")));
}

#[test]
fn goodbye_with_a_body_is_rejected() {
    let (header, _) = encode(&Frame { header: any_header(), payload: Payload::GOODBYE });
    assert_eq!(decode(&header, Bytes::from_static(b"x")), Err(DecodeError::Body));
}

#[test]
fn fragment_outside_its_payload_is_rejected() {
    let decode_at = |offset: u32, body: &'static [u8], len: u32| {
        let kind = Kind::Batch { envelopes: 1 };
        let body = Bytes::from_static(body);
        let payload = Payload { whole_len: len, body, ..Payload::empty(kind) };
        let position = Position { offset, ..any_header().position };
        let header = encode_header(&Header { position, ..any_header() }, &payload);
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
    let header = encode_header(&any_header(), &Payload::HEARTBEAT);
    for (at, field) in [(32, "sequence"), (40, "base"), (104, "next"), (216, "next")] {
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
        batch(&envelopes).body.len()
    };
    assert_eq!(sent(&[0, 0, 0]), 12);
    assert_eq!(sent(&[7, 8, 9, 9]), 8 + 16);
    assert_eq!(sent(&[i64::MAX, i64::MIN]), 8 + 8);
    assert_eq!(sent(&[3, 2]), 2 * ENVELOPE_OVERHEAD);
}

#[test]
fn unused_encoding_of_an_id_is_rejected() {
    let batch = measure(Bytes::from_static(&[0b010, 0, 0, 0]));
    assert_eq!(batch.map(|batch| batch.envelopes()), Some(1));
    assert_eq!(measure(Bytes::from_static(&[0b110, 0, 0, 0])), None);
}

#[test]
fn small_batch_after_a_large_one_takes_little_memory() {
    let mut batch = Batch::default();
    (0..5_000).for_each(|_| batch.push(&Envelope::broadcast("warm")));
    let large = batch.take();
    batch.push(&Envelope::broadcast("x"));
    let capacity = Vec::from(batch.take().body).capacity();
    assert!(
        capacity < 64,
        "a small batch has a capacity of {capacity} bytes after one of {}",
        large.len()
    );
}

fn any_header() -> Header {
    let place = Sequence::from_wire(5).unwrap();
    Header {
        cluster: ClusterId::new(Some("test")),
        from: Pid::new(1),
        to: Pid::new(2),
        incarnation: Incarnation::draw(),
        stream: StreamId::MAILBOX,
        position: Position::start_of(place),
        base: place,
        epoch: Epoch::FIRST,
        missed: 0,
        max_message: 100,
        wants_ack: false,
        stamp: Stamp::ZERO,
        settled: false,
        resumed: false,
        acknowledgement: Acknowledgement::NONE,
    }
}

#[test]
fn envelope_is_never_both_question_and_answer() {
    let both = Role::QUESTION.to_wire() | Role::ANSWER.to_wire();
    assert_eq!(Role::from_wire(both), None);
    assert_eq!(Role::from_wire(!both), Some(Role::MESSAGE));
    let envelope = Envelope { role: Role::QUESTION, ..Envelope::to(Pid::new(2), "who leads?") };
    let mut body = batch(&[envelope]).body.to_vec();
    body[0] |= both;
    assert_eq!(measure(body.into()), None);
    let single = (KIND_SINGLE, 0, 0, FLAG_QUESTION | FLAG_ANSWER);
    assert_eq!(kind_of(single, Pid::new(1)), Err(DecodeError::Field("flags")));
}
