//! The responses that their proposers may still need.
//!
//! A proposer normally gets a response from its own copy of the state machine. If it catches up by a snapshot,
//! it never applies the command. So snapshots include these responses.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use super::codec::NIL;
use super::sessions::Sessions;
use crate::encoding;
use crate::id::SessionId;

/// The memory that a response takes apart from its content, in bytes.
const OVERHEAD: usize = 40;

/// The result of a command. Each command of this process gets one, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Response(#[serde(with = "encoding::shared")] Bytes),
    /// The command was applied, but its response cannot be encoded.
    InvalidResponse(String),
    /// A snapshot includes the command, but not its response.
    ResponseLost,
    /// The command was not applied, since these servers have an older version.
    NotUpgraded(Vec<Pid>),
}

impl Outcome {
    /// The response `()`.
    pub(crate) fn unit() -> Self {
        Self::Response(Bytes::from_static(&[NIL]))
    }

    /// Returns the encoded response, or no bytes.
    pub(super) fn bytes(&self) -> &[u8] {
        if let Self::Response(bytes) = self { bytes } else { &[] }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Responses(BTreeMap<SessionId, Kept>);

/// The latest responses of one session.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Kept {
    /// The responses up to this sequence number are gone.
    dropped: u64,
    responses: VecDeque<Outcome>,
    bytes: usize,
}

impl Responses {
    /// Adds the next response of a session. Drops the oldest ones to stay within `max_bytes`.
    pub(super) fn push(&mut self, session: SessionId, response: Outcome, max_bytes: usize) {
        let kept = self.0.entry(session).or_default();
        kept.bytes += OVERHEAD + response.bytes().len();
        kept.responses.push_back(response);
        kept.drop_while(|kept| kept.bytes > max_bytes);
    }

    /// Drops the responses that are acknowledged, or whose session has ended.
    pub(super) fn release(&mut self, sessions: &Sessions) {
        self.0.retain(|id, kept| {
            let Some(session) = sessions.get(*id) else { return false };
            kept.drop_while(|kept| kept.dropped < session.acknowledged);
            true
        });
    }

    pub(super) fn get(&self, session: SessionId, sequence: u64) -> Option<Outcome> {
        let kept = self.0.get(&session)?;
        let offset = usize::try_from(sequence.checked_sub(kept.dropped + 1)?).ok()?;
        kept.responses.get(offset).cloned()
    }
}

impl Kept {
    fn drop_while(&mut self, condition: impl Fn(&Self) -> bool) {
        while condition(self) {
            let Some(response) = self.responses.pop_front() else { break };
            self.bytes -= OVERHEAD + response.bytes().len();
            self.dropped += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::MemberId;

    #[test]
    fn the_latest_responses_are_kept_within_the_limit_until_the_session_ends() {
        let session = SessionId { member: MemberId(1), nonce: 7 };
        let mut responses = Responses::default();
        let response = |text: &'static str| Outcome::Response(text.into());
        for text in ["one", "two", "six", "ten"] {
            responses.push(session, response(text), 2 * (OVERHEAD + 3));
        }
        let kept = [2, 3, 4, 5].map(|sequence| responses.get(session, sequence));
        assert_eq!(kept, [None, Some(response("six")), Some(response("ten")), None]);
        responses.release(&Sessions::default());
        assert_eq!(responses.get(session, 4), None);
    }
}
