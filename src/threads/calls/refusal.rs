//! The encoding of the answers with which a server refuses or declines a question.
//!
//! The server sends an answer in which one bit of the question's number is flipped. If the asker
//! runs an older build that does not know refusals, it finds no open question with that number, and
//! drops the envelope like a late answer. For a refusal, the message is the reason. For a declined
//! question, the message is a single byte that never occurs in UTF-8 text.

use std::fmt::Display;

use bytes::Bytes;

use super::deadline::QuestionId;
use crate::message::Envelope;
use crate::text::shortened;

/// The bit of a question's number that marks an answer as a refusal or a decline. This build never
/// sets the bit in a question.
///
/// An asker that runs an older build may use all 32 bits. If two of its open questions differ only
/// in this bit, it mistakes the refusal of one for the answer to the other. That happens only if a
/// call stays open while 2³¹ further calls are made.
pub(crate) const REFUSAL_BIT: u32 = 1 << 31;

/// The longest reason, in bytes.
const MAX_REASON: usize = 1024;

/// The message that declines a question. It is not valid UTF-8, so it cannot be confused with the
/// reason of a refusal.
pub(crate) const DECLINED: Bytes = Bytes::from_static(&[0xff]);

/// What an answer says about its question.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AnswerKind {
    Answered,
    Refused { reason: String },
    Declined,
}

impl AnswerKind {
    /// Returns the number of the question to which `answer` responds, and whether that question was
    /// answered, refused or declined.
    pub(crate) fn of(answer: &Envelope) -> (u32, Self) {
        let number = QuestionId::of(answer).number;
        let kind = if number & REFUSAL_BIT == 0 {
            Self::Answered
        } else if answer.msg.starts_with(&DECLINED) {
            Self::Declined
        } else {
            let reason = &answer.msg[..answer.msg.len().min(MAX_REASON)];
            Self::Refused { reason: String::from_utf8_lossy(reason).into_owned() }
        };
        (number & !REFUSAL_BIT, kind)
    }
}

/// Returns the envelope that refuses or declines a question. `msg` must be the result of [`reason`]
/// to refuse, or [`DECLINED`] to decline.
pub(crate) fn reply(question: &Envelope, msg: Bytes) -> Envelope {
    let mut reply = question.reply(msg);
    reply.msg_id ^= i64::from(REFUSAL_BIT);
    reply
}

/// Returns the message of a refusal: `text`, shortened to at most [`MAX_REASON`] bytes and at most
/// `max_message` bytes.
pub(crate) fn reason(text: impl Display, max_message: u32) -> Bytes {
    Bytes::copy_from_slice(shortened(text, MAX_REASON.min(max_message as usize)).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_reason_keeps_its_start_and_its_end() {
        let error = serde_json::from_value::<u32>("x".repeat(5_000).into()).unwrap_err();
        for (max_message, length) in [(u32::MAX, MAX_REASON), (100, 100)] {
            let reason = reason(&error, max_message);
            assert!(reason.starts_with(b"invalid type: string"), "{reason:?}");
            assert!(reason.ends_with(b"expected u32"), "{reason:?}");
            assert_eq!(reason.len(), length);
        }
    }
}
