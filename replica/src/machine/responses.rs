//! The responses that their proposers may still need.
//!
//! A proposer normally gets a response from its own copy of the state machine. If it catches up by a snapshot,
//! it never applies the command. So snapshots include these responses.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::sessions::Sessions;
use crate::encoding::Slice;
use crate::id::SessionId;

/// The memory that a response takes apart from its content, in bytes.
const OVERHEAD: usize = 32;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Responses(BTreeMap<SessionId, Kept>);

/// The latest responses of one session.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Kept {
    /// The responses up to this sequence number are gone.
    dropped: u64,
    responses: VecDeque<Slice>,
    bytes: usize,
}

impl Responses {
    /// Adds the next response of a session. Drops the oldest ones to stay within `max_bytes`.
    pub(super) fn push(&mut self, session: SessionId, response: Bytes, max_bytes: usize) {
        let kept = self.0.entry(session).or_default();
        kept.bytes += OVERHEAD + response.len();
        kept.responses.push_back(Slice(response));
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

    pub(super) fn get(&self, session: SessionId, sequence: u64) -> Option<Bytes> {
        let kept = self.0.get(&session)?;
        let offset = usize::try_from(sequence.checked_sub(kept.dropped + 1)?).ok()?;
        kept.responses.get(offset).map(|response| response.0.clone())
    }
}

impl Kept {
    fn drop_while(&mut self, condition: impl Fn(&Self) -> bool) {
        while condition(self) {
            let Some(Slice(response)) = self.responses.pop_front() else { break };
            self.bytes -= OVERHEAD + response.len();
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
        for text in ["one", "two", "six", "ten"] {
            responses.push(session, text.into(), 2 * (OVERHEAD + 3));
        }
        let kept = [2, 3, 4, 5].map(|sequence| responses.get(session, sequence));
        assert_eq!(kept, [None, Some("six".into()), Some("ten".into()), None]);
        responses.release(&Sessions::default());
        assert_eq!(responses.get(session, 4), None);
    }
}
