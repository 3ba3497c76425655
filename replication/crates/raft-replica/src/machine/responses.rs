//! Keeps each response until the process that proposed its command has acknowledged it.
//!
//! A proposer normally gets a response when its own copy of the state machine applies the command.
//! But a proposer that catches up from a snapshot never applies the commands that the snapshot
//! covers. Snapshots therefore include the unacknowledged responses.
//!
//! Each session has a queue with one element per batch. The elements do not store their sequence
//! numbers. A batch's number follows from its position in the queue, because every batch adds
//! exactly one element, and elements are dropped only from the front.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::outcomes::Outcomes;
use super::sessions::Sessions;
use crate::id::SessionId;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Responses(BTreeMap<SessionId, Kept>);

/// The latest responses of one session.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Kept {
    /// The sequence number of the last batch whose responses were dropped. `responses` begins with
    /// the next batch.
    dropped: u64,
    responses: VecDeque<Arc<Outcomes>>,
    bytes: usize,
}

impl Responses {
    /// Adds the outcomes of the next batch of a session. Drops the oldest ones to stay within
    /// `max_bytes`.
    pub(super) fn push(&mut self, session: SessionId, outcomes: Arc<Outcomes>, max_bytes: usize) {
        let kept = self.0.entry(session).or_default();
        kept.bytes += outcomes.size();
        kept.responses.push_back(outcomes);
        kept.drop_while(|kept| kept.bytes > max_bytes);
    }

    /// Drops the responses that their proposer has acknowledged, and all responses of sessions that
    /// have ended.
    pub(super) fn release(&mut self, sessions: &Sessions) {
        self.0.retain(|id, _| sessions.get(*id).is_some());
        for (id, kept) in &mut self.0 {
            let acknowledged = sessions.get(*id).map_or(0, |session| session.acknowledged);
            kept.drop_while(|kept| kept.dropped < acknowledged);
        }
    }

    /// Returns whether the byte counts match the stored responses, and no count of dropped batches
    /// exceeds `max_sequence`.
    pub(super) fn is_consistent(&self, max_sequence: u64) -> bool {
        self.0.values().all(|kept| {
            let bytes: usize = kept.responses.iter().map(|outcomes| outcomes.size()).sum();
            kept.bytes == bytes && kept.dropped <= max_sequence
        })
    }

    pub(super) fn get(&self, session: SessionId, sequence: u64) -> Option<Arc<Outcomes>> {
        let kept = self.0.get(&session)?;
        let offset = usize::try_from(sequence.checked_sub(kept.dropped + 1)?).ok()?;
        kept.responses.get(offset).cloned()
    }
}

impl Kept {
    fn drop_while(&mut self, condition: impl Fn(&Self) -> bool) {
        while condition(self) {
            let Some(outcomes) = self.responses.pop_front() else { break };
            self.bytes -= outcomes.size();
            self.dropped += 1;
        }
    }
}

#[cfg(test)]
impl Responses {
    pub(super) fn check_invariants(&self, sessions: &Sessions) {
        for (id, kept) in &self.0 {
            let session = sessions.get(*id).expect("responses end with their session");
            let last = kept.dropped + kept.responses.len() as u64;
            assert_eq!(last, session.last, "the responses of {id:?} belong to other batches");
            assert!(session.acknowledged <= kept.dropped, "an acknowledged response is kept");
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
        for number in 1..=4 {
            let mut outcomes = Outcomes::default();
            outcomes.push(Ok(&[number; 1_000]), usize::MAX);
            responses.push(session, outcomes.into(), 2_500);
        }
        let kept =
            [2, 3, 4, 5].map(|sequence| Some(responses.get(session, sequence)?.get(0).unwrap()[0]));
        assert_eq!(kept, [None, Some(3), Some(4), None]);
        responses.release(&Sessions::default());
        assert!(responses.get(session, 4).is_none());
    }

    #[test]
    fn a_response_beyond_the_limit_does_not_cost_the_others_of_its_batch() {
        let mut outcomes = Outcomes::with_capacity(3);
        for size in [100, 900, 100] {
            outcomes.push(Ok(&vec![0; size]), 1_000);
        }
        assert_eq!([0, 1, 2].map(|position| outcomes.get(position).is_ok()), [true, false, true]);
    }
}
