//! Evidence that Raft's safety is already broken.
//!
//! Crashes and lost, delayed or duplicated messages never cause a violation. The cause is always a disk that loses
//! synced data, a cloned member, a forged message, or a bug. A member that detects a violation cannot tell whether it
//! or the sender is right, so it keeps its own state and continues. If members stopped on a violation, one bad member
//! could stop all the others.
//!
//! These cases look similar, but are not violations:
//!
//! - A follower lacks an entry that it acknowledged. A quorum may still store the entry, so the leader only stops
//!   counting that follower (`progress.rs`).
//! - The leader's log conflicts with a follower's snapshot, or a follower acknowledges an entry that the leader lacks.
//!   Both can happen if the follower has installed a snapshot from a later leader, whose term neither the follower nor
//!   the old leader has seen yet.
//! - A message contains an impossible value, such as an index that was never sent. Such a message is bad, but does not
//!   prove that any member has made an unsafe decision, so the receiver simply drops it.

use crate::id::{Index, MemberId, Term};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Violation {
    /// Two members acted as the leader of one term. This breaks Election Safety.
    TwoLeaders { term: Term, first: MemberId, second: MemberId },
    /// The leader's log contains a different entry at an index that this member committed. This breaks Leader
    /// Completeness.
    ContradictedCommit { term: Term, leader: MemberId, index: Index },
}
