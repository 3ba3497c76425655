//! Distinguishes a job's control messages from the application's messages.
//!
//! A [`ControlMessage`] is sent as JSON, with the `msg_id` [`CONTROL`]. If an application message
//! happens to have that id, it gets the byte [`ESCAPE`] as a prefix. No JSON begins with that byte.

use crate::id::Pid;
use crate::job::status::ControlMessage;
use crate::message::Envelope;

const CONTROL: i64 = i64::MIN;

/// The prefix of an application message whose `msg_id` happens to be `CONTROL`. No JSON begins with
/// this byte, so such a message cannot be mistaken for a control message.
const ESCAPE: u8 = 0;

pub(super) fn encode_control(to: Pid, control: &ControlMessage) -> serde_json::Result<Envelope> {
    Ok(Envelope::json(to, control)?.with_id(CONTROL))
}

pub(super) fn is_control(envelope: &Envelope) -> bool {
    envelope.msg_id == CONTROL && envelope.msg.first() != Some(&ESCAPE)
}

/// Decodes a control message. Returns `None` if the envelope contains an application message, or is
/// malformed.
pub(super) fn decode_control(envelope: &Envelope) -> Option<ControlMessage> {
    if is_control(envelope) { envelope.parse_json().ok() } else { None }
}

/// Prepares an application message for sending. Removes delivery options such as `or_return`,
/// because a job must deliver every message. If the `msg_id` happens to be `CONTROL`, prepends
/// `ESCAPE`, so that the receiver does not mistake the message for a control message.
pub(super) fn encode_message(envelope: Envelope) -> Envelope {
    let mut plain = Envelope::broadcast(envelope.msg).with_id(envelope.msg_id);
    plain.to = envelope.to;
    if plain.msg_id == CONTROL {
        plain.msg = [&[ESCAPE], &plain.msg[..]].concat().into();
    }
    plain
}

/// Decodes an envelope that is not a [control message](is_control).
pub(super) fn decode_message(mut envelope: Envelope) -> Envelope {
    if envelope.msg_id == CONTROL {
        envelope.msg = envelope.msg.slice(1..);
    }
    envelope
}
