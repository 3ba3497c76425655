//! The messages between the members of a cluster.
//!
//! Each response carries its term, and identifies its request by echoing a nonce, a log index, or a counter (`Attempt`
//! or `Round`). A member therefore needs no record of the requests that it has sent, and cannot mistake a late or
//! duplicate response for a newer one.
//!
//! The entries of a [valid](Message::is_valid) message are consecutive, and none has a later term
//! than the message, so a follower can append them without breaking the order of its log.

use serde::{Deserialize, Serialize};

use crate::entry::{LogEntry, Payload};
use crate::id::{Index, LogId, MemberId, Term};

/// `MAX_TERM` and `MAX_INDEX` are the greatest term and index that a member accepts from a peer. A real cluster never
/// reaches them, and they are low enough that arithmetic on terms and indexes cannot overflow.
const MAX_TERM: Term = Term(1 << 62);
pub(super) const MAX_INDEX: Index = Index(1 << 62);

/// The most by which one message can raise a member's term. The limit keeps a forged message from exhausting the term
/// counter.
pub(super) const MAX_TERM_STEP: u64 = 1 << 32;

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Message {
    /// The sender's current term. A `PreVote` also carries the current term, even though it asks about the next one.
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
        /// The index of the last entry in the request, or the index of `previous` if the request had no entries.
        received: Index,
        /// The follower acknowledges that its log is durable up to this entry.
        durable: LogId,
    },
    /// Rejects an `AppendEntries` because the follower's log does not contain the request's `previous` entry.
    AppendEntriesRejected {
        attempt: Attempt,
        /// The follower's last entry that could also be in the leader's log. Starting from this entry, the leader
        /// searches backwards for the point where the two logs agree.
        hint: LogId,
    },
    Heartbeat {
        /// The number of this round of heartbeats. The follower echoes it, which proves that the follower still
        /// recognized this leader after the round began.
        round: Round,
        /// The last entry that the follower acknowledged to this leader.
        matched: LogId,
        commit: Index,
    },
    HeartbeatResponse {
        round: Round,
        /// The last entry on the follower's disk. If the leader's log contains the same entry, this counts as an
        /// acknowledgement.
        durable: LogId,
    },
    /// Rejects a `Heartbeat` because the follower's log does not contain the heartbeat's `matched` entry, although the
    /// follower has acknowledged that entry before.
    HeartbeatRejected {
        /// The index of the heartbeat's `matched` entry, which the follower's log does not contain.
        missing: Index,
        /// The follower's last compacted entry, which tells the leader why the acknowledged entry is missing. If
        /// `start` conflicts with the leader's log, the follower has replaced its log with a snapshot from a later
        /// leader. If `start` matches the leader's log, the follower's disk has lost data.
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
    /// A real vote during a leadership transfer, requested after `TimeoutNow`. Voters may grant it even though they
    /// still hear from a leader (§4.2.3).
    Transfer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ReadId {
    pub nonce: Nonce,
    pub number: ReadNumber,
}

/// Counts how many times the leader has moved back in its log to retransmit entries to one follower. Each
/// `AppendEntries` carries the count, and a rejection echoes it. The leader ignores a rejection with an old count,
/// because it has already moved back since it sent that request.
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

/// A random number that identifies one process of a member. Responses echo it, so that a member that has restarted can
/// ignore responses to the requests of its previous process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Nonce(#[serde(with = "postcard::fixint::le")] pub u64);

impl Message {
    /// Returns whether the message is well formed. This covers only the checks that need no knowledge of the receiver's
    /// state.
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
    /// Returns whether this is a kind of message by which the sender claims to be the leader of the message's term.
    pub(super) fn is_from_leader(&self) -> bool {
        matches!(self, Self::AppendEntries { .. } | Self::Heartbeat { .. } | Self::TimeoutNow)
    }
}

/// Returns whether `entry` may come directly after `previous`: it leaves no gap, its term is not lower, and it is not a
/// membership without voters.
fn can_follow(previous: LogId, entry: &LogEntry) -> bool {
    let lacks_voters =
        matches!(&entry.payload, Payload::Membership(next) if next.voters().next().is_none());
    let next_index = previous.index.checked_add(entry.payload.width());
    next_index == Some(entry.id.index) && previous.term <= entry.id.term && !lacks_voters
}
