//! The messages that the simulated applications exchange.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use fastrand::Rng;

use crate::id::{Incarnation, Pid};
use crate::message::{Envelope, EnvelopeRole, Recipient};
use crate::tests::sim::plan::Plan;
use crate::threads::calls::refusal::{self, AnswerKind};

/// A pid that belongs to no server.
pub(super) const UNKNOWN_PID: Pid = Pid::new(99);

/// Identifies an envelope by the process that wrote it, and by its number among all envelopes of
/// that process. Every simulated message begins with its `Record`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Record {
    pub(super) writer: u64,
    pub(super) serial: u64,
}

impl Record {
    const LEN: usize = 16;

    pub(super) fn of(envelope: &Envelope) -> Self {
        let mut msg = &envelope.msg[..];
        // Ignore the first byte, because `declining` overwrites it to mark an answer as a decline.
        let record = Self { writer: msg.get_u64() << 8 >> 8, serial: msg.get_u64() };
        let id = envelope.msg_id;
        let other = envelope.is_question() || is_answer(envelope) || is_forwarded(envelope);
        assert!(other || id == 0 || id as u64 == record.serial, "{record:?} has the id {id}");
        record
    }

    fn write(self, bytes: usize) -> BytesMut {
        let mut body = BytesMut::with_capacity(bytes);
        body.put_u64(self.writer);
        body.put_u64(self.serial);
        body
    }

    /// Returns a message of `bytes` that begins with this record, and [is intact](is_intact).
    fn fill(self, bytes: usize) -> Bytes {
        let mut body = self.write(bytes);
        body.resize(bytes, (self.serial % 251) as u8);
        body.freeze()
    }
}

/// Identifies a question by the asking process, and by its number among the questions of that
/// process. The envelope's `msg_id` cannot serve this purpose, because the next process of the
/// server uses the same ids again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QuestionId {
    pub(super) asker: u64,
    pub(super) number: u64,
}

impl QuestionId {
    /// The shortest length of a question or an answer, in bytes. Both carry this id after their
    /// record.
    pub(super) const LEN: usize = 2 * Record::LEN;

    /// Reads the id from a question, or from an answer to that question.
    pub(super) fn of(envelope: &Envelope) -> Self {
        Self::in_msg(&envelope.msg)
    }

    pub(super) fn in_msg(msg: &[u8]) -> Self {
        let mut msg = &msg[Record::LEN..];
        Self { asker: msg.get_u64(), number: msg.get_u64() }
    }

    /// Returns a message for the question or for an answer to it, with this length in bytes.
    pub(super) fn write(self, record: Record, bytes: usize) -> Bytes {
        let mut body = record.write(bytes);
        body.put_u64(self.asker);
        body.put_u64(self.number);
        body.resize(bytes, 0);
        body.freeze()
    }
}

/// The `asker` in a message that has the layout of a question, but is an ordinary message: a
/// forwarded question, or a service's piece of work.
const NO_ASKER: u64 = u64::MAX;

/// Forwards a question to a peer, as an ordinary message with this length in bytes.
pub(super) fn forwarded(question: &Envelope, to: Pid, record: Record, bytes: usize) -> Envelope {
    let id = QuestionId { asker: NO_ASKER, number: 0 };
    Envelope { to: to.into(), msg: id.write(record, bytes), ..question.clone() }
}

/// Returns the message in which a service passes on the piece of work with this number.
pub(super) fn work(number: u64, to: Pid, record: Record) -> Envelope {
    Envelope::to(to, QuestionId { asker: NO_ASKER, number }.write(record, QuestionId::LEN))
}

pub(super) fn is_forwarded(envelope: &Envelope) -> bool {
    envelope.msg.len() >= QuestionId::LEN && QuestionId::of(envelope).asker == NO_ASKER
}

/// Whether an envelope is an answer, sent or received.
pub(super) fn is_answer(envelope: &Envelope) -> bool {
    envelope.role == EnvelopeRole::ANSWER || envelope.role.is_received_answer()
}

/// Turns the message of an answer into a decline of the question. Only the first byte changes, so
/// the audit can still read the `Record`.
pub(super) fn declining(answer: &[u8]) -> Bytes {
    [&refusal::DECLINED, &answer[1..]].concat().into()
}

pub(super) fn is_decline(answer: &Envelope) -> bool {
    AnswerKind::of(answer).1 == AnswerKind::Declined
}

/// The delivery options of an envelope.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mode {
    /// The envelope waits for space, and any process of the peer may receive it.
    #[default]
    Plain,
    /// The envelope is returned to its sender instead of waiting.
    OrReturn,
    /// Only this process of the peer may receive the envelope.
    ForIncarnation(Incarnation),
}

impl Mode {
    pub(super) fn of(envelope: &Envelope) -> Self {
        match envelope.delivery {
            delivery if delivery.never_waits() => Self::OrReturn,
            delivery if delivery.is_for_incarnation() => Self::ForIncarnation(envelope.bound_to),
            _ => Self::Plain,
        }
    }
}

/// Returns a random envelope for the server `own` to send. A few envelopes exceed `max_message`,
/// the sender's own limit, and a few are addressed to an unknown pid.
pub(super) fn draw(
    rng: &mut Rng,
    record: Record,
    own: Pid,
    plan: &Plan,
    max_message: u32,
) -> Envelope {
    let servers = plan.servers;
    let other = (own.as_u32() - 1 + rng.u32(1..servers)) % servers + 1;
    let to = match rng.u32(..60) {
        0 => Recipient::Peer(UNKNOWN_PID),
        1..20 => Recipient::Broadcast,
        _ => Recipient::Peer(Pid::new(other)),
    };
    let largest = max_message as usize * 21 / 20;
    let small = Record::LEN..=largest.min(60);
    let any = Record::LEN..=largest;
    let chunk = match plan.chunk {
        Some(chunk) if rng.bool() => Some(chunk.min(largest)),
        _ => None,
    };
    let lengths = if rng.u32(..4) == 0 { any } else { small };
    let bytes = match chunk {
        Some(chunk) => chunk,
        None => rng.usize(lengths),
    };
    let envelope = Envelope { to, ..Envelope::broadcast(record.fill(bytes)) };
    // A batch encodes repeated and consecutive message ids more compactly than others. Mix the
    // default id with the serial number, so that all of these encodings occur.
    if chunk.is_none() && rng.bool() { envelope.with_id(record.serial as i64) } else { envelope }
}

/// Returns an ordinary message with this length in bytes.
pub(super) fn of_length(bytes: usize, to: Pid, record: Record) -> Envelope {
    Envelope::to(to, record.fill(bytes))
}

/// Whether a message contains no bytes of another message: all bytes after its `Record` must be
/// equal. Questions, forwarded or not, have another layout and always pass.
pub(super) fn is_intact(envelope: &Envelope) -> bool {
    let is_other = envelope.is_question() || is_forwarded(envelope);
    let rest = &envelope.msg[Record::LEN..];
    is_other || rest.iter().all(|byte| *byte == rest[0])
}

/// Replaces the `Record` of an envelope, so that the application can retry it after it found the
/// outbox full.
pub(super) fn renumbered(mut envelope: Envelope, record: Record) -> Envelope {
    let mut body = record.write(envelope.msg.len());
    body.put(&envelope.msg[Record::LEN..]);
    envelope.msg = body.freeze();
    let counts = envelope.msg_id != 0;
    envelope.with_id(if counts { record.serial as i64 } else { 0 })
}

/// Drops a message, and returns how many bytes of memory that frees. A message is a slice of a
/// buffer. Dropping the last remaining slice frees the whole buffer, and dropping any other frees
/// nothing.
pub(super) fn free(msg: Bytes) -> usize {
    let Ok(mut buffer) = msg.try_into_mut() else { return 0 };
    buffer.clear();
    // `capacity` does not count the part of the buffer before the slice, until `try_reclaim` has
    // recovered that part.
    let rest = buffer.capacity();
    if buffer.try_reclaim(rest + 1) { buffer.capacity() } else { rest }
}

pub(super) fn includes(recipient: Recipient, peer: Pid) -> bool {
    [Recipient::Broadcast, Recipient::Peer(peer)].contains(&recipient)
}

#[test]
fn the_last_slice_frees_its_whole_buffer() {
    let whole = Bytes::from(vec![0; 1_000]);
    let slice = whole.slice(700..710);
    assert_eq!(free(whole), 0);
    assert_eq!(free(slice), 1_000);
}
