//! The messages between the members of a cluster.
//!
//! Each response identifies its request by a term and a nonce, an index, an attempt or a round. The
//! receiver therefore needs no record of its requests, and cannot mistake a late or duplicate
//! response for a newer one.
//!
//! The entries of a [valid](Message::is_valid) message are consecutive, and none has a later term
//! than the message, so a follower can append them without breaking the order of its log.

use serde::{Deserialize, Serialize};

use crate::entry::{LogEntry, Payload};
use crate::id::{Index, LogId, MemberId, Term};

/// No real term or index is greater. The limits keep all arithmetic far from an overflow.
const MAX_TERM: Term = Term(1 << 62);
pub(super) const MAX_INDEX: Index = Index(1 << 62);

/// One message raises the term of a member by at most this much.
pub(super) const MAX_TERM_STEP: u64 = 1 << 32;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Message {
    /// The sender's current term, also in a `PreVote`.
    pub term: Term,
    pub body: Body,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Body {
    RequestVote {
        kind: VoteKind,
        /// The candidate's last entry.
        last: LogId,
        nonce: Nonce,
    },
    RequestVoteResponse {
        kind: VoteKind,
        /// The term of the request.
        term: Term,
        /// The nonce of the request.
        nonce: Nonce,
        is_granted: bool,
    },
    /// Appends entries after `previous`. Without entries, it probes whether the follower's log contains `previous`.
    AppendEntries {
        attempt: Attempt,
        previous: LogId,
        entries: Vec<LogEntry>,
        commit: Index,
    },
    AppendEntriesResponse {
        /// The index at which the request ended.
        received: Index,
        /// The follower acknowledges that its log is durable up to this entry.
        durable: LogId,
    },
    /// The follower lacks the previous entry of an `AppendEntries`.
    AppendEntriesRejected {
        attempt: Attempt,
        /// The follower's last entry at which the two logs can agree.
        hint: LogId,
    },
    Heartbeat {
        /// A response confirms that the sender still led when this round began.
        round: Round,
        /// The last entry that the follower acknowledged to this leader.
        matched: LogId,
        commit: Index,
    },
    HeartbeatResponse {
        round: Round,
        /// The last entry on the follower's disk. It is an acknowledgement if the leader's log contains it too.
        durable: LogId,
    },
    /// The follower lacks the matched entry of a `Heartbeat`.
    HeartbeatRejected {
        /// The index of that entry.
        missing: Index,
        /// The follower's last compacted entry.
        start: LogId,
    },
    /// Tells a former leader that its term is over.
    StaleTerm,
    /// Asks the leader for a read index: the last index that a read must see.
    ReadIndex {
        id: ReadId,
    },
    ReadIndexResponse {
        id: ReadId,
        index: Index,
    },
    /// Asks the leader to transfer its leadership.
    TransferLeader {
        to: MemberId,
    },
    /// Asks a follower to campaign at once (§3.10).
    TimeoutNow,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum VoteKind {
    /// Asks whether the voter would grant its vote in the next term (§9.6).
    PreVote,
    Vote,
    /// A `Vote` after `TimeoutNow`. Voters grant it even if they hear a leader (§4.2.3).
    Transfer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ReadId {
    pub nonce: Nonce,
    pub number: ReadNumber,
}

/// Counts how often a leader went back in its log for one follower.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(crate) struct Attempt(pub u64);

impl Attempt {
    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Counts the rounds of heartbeats of one leader. The first one is 1.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(crate) struct Round(pub u64);

impl Round {
    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Counts the linearizable reads of one process. The first one is 1.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(crate) struct ReadNumber(pub u64);

impl ReadNumber {
    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// A random number that identifies a process. Responses echo it, so a process can ignore those meant for an earlier
/// one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Nonce(#[serde(with = "postcard::fixint::le")] pub u64);

impl Message {
    /// Checks everything that does not depend on the state of the receiver.
    pub(super) fn is_valid(&self) -> bool {
        if self.term > MAX_TERM {
            return false;
        }
        match &self.body {
            Body::RequestVote { last, .. } => last.term <= self.term,
            Body::Heartbeat { matched, .. } => matched.term <= self.term,
            Body::AppendEntries { previous, entries, .. } => {
                let mut last = *previous;
                for entry in entries {
                    if !can_follow(last, entry) {
                        return false;
                    }
                    last = entry.id;
                }
                last.term <= self.term
            }
            _ => true,
        }
    }
}

impl Body {
    /// Returns whether the sender claims to lead the term of the message.
    pub(super) fn is_from_leader(&self) -> bool {
        matches!(self, Self::AppendEntries { .. } | Self::Heartbeat { .. } | Self::TimeoutNow)
    }
}

fn can_follow(previous: LogId, entry: &LogEntry) -> bool {
    let lacks_voters =
        matches!(&entry.payload, Payload::Membership(next) if next.voters().next().is_none());
    let next_index = previous.index.checked_add(entry.payload.width());
    next_index == Some(entry.id.index) && previous.term <= entry.id.term && !lacks_voters
}
