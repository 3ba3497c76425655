//! Tells the statuses of a job from the messages of its closures, without reserving a `msg_id`.
//!
//! | `msg_id` | `msg` | meaning |
//! |---|---|---|
//! | [`CONTROL`] | JSON | a [`Status`] |
//! | [`CONTROL`] | [`ESCAPE`] and a message | a message that happens to have this id |
//! | any other | a message | a message |

use crate::id::Pid;
use crate::job::status::Status;
use crate::message::Envelope;

const CONTROL: i64 = i64::MIN;

/// No JSON begins with this byte.
const ESCAPE: u8 = 0;

pub(super) fn encode_status(to: Pid, status: &Status) -> serde_json::Result<Envelope> {
    Ok(Envelope::json(to, status)?.with_id(CONTROL))
}

/// Returns whether the envelope contains a status rather than a message.
pub(super) fn is_status(envelope: &Envelope) -> bool {
    envelope.msg_id == CONTROL && envelope.msg.first() != Some(&ESCAPE)
}

/// Returns `None` if the envelope contains a message, or a status that is malformed.
pub(super) fn decode_status(envelope: &Envelope) -> Option<Status> {
    if is_status(envelope) { envelope.parse_json().ok() } else { None }
}

/// Also removes the delivery options, with which the server might return the message.
pub(super) fn encode_message(envelope: Envelope) -> Envelope {
    let mut plain = Envelope::broadcast(envelope.msg).with_id(envelope.msg_id);
    plain.to = envelope.to;
    if plain.msg_id == CONTROL {
        plain.msg = [&[ESCAPE], &plain.msg[..]].concat().into();
    }
    plain
}

/// Decodes an envelope that is not a [status](is_status).
pub(super) fn decode_message(mut envelope: Envelope) -> Envelope {
    if envelope.msg_id == CONTROL {
        envelope.msg = envelope.msg.slice(1..);
    }
    envelope
}
