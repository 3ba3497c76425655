//! The state that all roles of a member share (figure 3.1 of the thesis).
//!
//! The term, the vote, the log and the commit index are private, so only this file can break these
//! invariants:
//!
//! - The term never falls, and no entry has a later term.
//! - The vote of a term never changes.
//! - The commit index never falls, and lies between the start and the end of the log.
//! - A committed entry is never replaced. It leaves the log only if a snapshot covers it.

use std::sync::Arc;

use super::config::Config;
use super::log::Log;
use super::message::{Body, Message, Nonce};
use super::reads::Reads;
use super::writes::{Write, Writes};
use crate::entry::{HardState, LogEntry, Payload};
use crate::id::{Index, LogId, MemberId, Term};
use crate::membership::Membership;
use crate::timestamp::Timestamp;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub id: MemberId,
    pub nonce: Nonce,
    pub config: Config,
    pub reads: Reads,
    pub writes: Writes,
    state: HardState,
    log: Log,
    /// All entries up to this index are committed. A new process knows that only of its snapshot (§3.8).
    commit: Index,
    /// The last commit index that came from a snapshot, and not from a leader.
    snapshot_commit: Index,
    messages: Vec<(MemberId, Message)>,
}

/// The term and the vote.
impl Node {
    pub(super) fn new(
        id: MemberId,
        config: Config,
        state: HardState,
        log: Log,
        nonce: Nonce,
    ) -> Self {
        Self {
            id,
            nonce,
            config,
            reads: Reads::new(nonce),
            writes: Writes::new(state, log.last().index),
            state,
            commit: log.start().index,
            snapshot_commit: log.start().index,
            log,
            messages: Vec::new(),
        }
    }

    pub(super) fn term(&self) -> Term {
        self.state.term
    }

    pub(super) fn vote(&self) -> Option<MemberId> {
        self.state.vote
    }

    /// Enters a later term and clears the vote (§3.3).
    pub(super) fn begin_term(&mut self, term: Term) {
        assert!(term > self.term(), "term {term} does not follow term {}", self.term());
        self.state = HardState { term, vote: None };
    }

    /// Casts the only vote of this term (§3.4).
    pub(super) fn vote_for(&mut self, candidate: MemberId) {
        assert_eq!(self.vote(), None, "a second vote in term {}", self.term());
        self.state.vote = Some(candidate);
    }

    pub(super) fn assert_invariants(&self) {
        let last = self.log.last();
        assert!(last.term <= self.term(), "the log is ahead of the term");
        assert!(self.log.start().index <= self.commit, "an uncommitted entry is compacted");
        assert!(self.commit <= last.index, "the commit index is beyond the log");
        assert!(self.writes.durable() <= last.index, "the durable index is beyond the log");
    }
}

/// The log and the commit index.
impl Node {
    pub(super) fn log(&self) -> &Log {
        &self.log
    }

    pub(super) fn commit(&self) -> Index {
        self.commit
    }

    /// Appends a new entry of this leader, and returns its index (§3.5).
    pub(super) fn append(&mut self, payload: Payload, now: Timestamp) -> Index {
        assert_eq!(self.vote(), Some(self.id), "a leader has voted for itself");
        let index = self.log.last().index + payload.width();
        let id = LogId { term: self.term(), index };
        let time = now.max(self.log.last_time());
        self.log.push(LogEntry { id, time, payload });
        index
    }

    /// Appends an entry received from the leader.
    pub(super) fn push(&mut self, entry: LogEntry) {
        self.log.push(entry);
    }

    /// Removes the entries from an index on, since they conflict with those of the leader (§3.5).
    pub(super) fn truncate(&mut self, from: Index) {
        assert!(from > self.commit, "the committed entry {from} must stay");
        self.log.truncate(from);
        self.writes.truncate(from);
    }

    /// Raises the commit index. The index of a late message can be lower, and that of a forged one beyond the log.
    pub(super) fn commit_to(&mut self, index: Index) {
        let index = index.min(self.log.last().index);
        self.commit = self.commit.max(index);
    }

    pub(super) fn has_committed_in_term(&self) -> bool {
        self.log.term(self.commit) == Some(self.term())
    }

    /// Returns whether the log of this term's leader must contain this member's entry at an index (§3.6).
    ///
    /// That holds for entries that were committed in this term or before. However, a snapshot does
    /// not record when its entries were committed. A deposed leader may lack them, and this member
    /// may not know of the later term.
    pub(super) fn leader_must_have(&self, index: Index) -> bool {
        index <= self.commit && self.commit > self.snapshot_commit
    }

    /// Commits the entries of a snapshot, and continues with the empty log after it (§5.1).
    ///
    /// A log that contains the snapshot's last entry stays, since this member may have acknowledged later entries.
    pub(super) fn install_snapshot(&mut self, log: Log) {
        let last = log.start();
        if !self.log.matches(last) {
            assert!(last.index > self.commit, "a snapshot must not replace committed entries");
            self.writes.install_snapshot(last.index);
            self.log = log;
        }
        self.commit_to(last.index);
        self.snapshot_commit = self.snapshot_commit.max(last.index);
    }

    /// Drops entries up to an index, unless they are uncommitted, or the next write still needs them (§5.1).
    pub(super) fn compact(&mut self, to: Index, keep_bytes: usize) {
        let to = to.min(self.commit).min(self.writes.submitted());
        self.log.compact(to, keep_bytes);
    }

    /// Notes that the disk lacks the compacted entry after an index.
    pub(super) fn forget_history_up_to(&mut self, index: Index) {
        self.log.forget_history_up_to(index);
    }
}

/// The membership.
impl Node {
    pub(super) fn is_voter(&self) -> bool {
        self.log.membership().is_voter(self.id)
    }

    /// Returns whether this member is a voter, or its removal is not committed yet (§4.2.2).
    pub(super) fn may_be_voter(&self) -> bool {
        self.is_voter() || self.committed_membership().is_voter(self.id)
    }

    /// Returns the last membership that is known to be committed.
    pub(super) fn committed_membership(&self) -> &Arc<Membership> {
        // A leader appends a membership only after the previous one is committed (§4.1).
        let before_last = self.log.membership_index().saturating_sub(1);
        // A restore from a backup writes its membership to the disk of the only voter.
        let restored = self.log.membership().origin.index;
        let committed = self.commit.max(before_last).max(restored);
        self.log.membership_at(committed)
    }

    /// Returns whether no uncommitted entry, in any log, can still change the membership.
    pub(super) fn is_membership_settled(&self) -> bool {
        self.has_committed_in_term() && self.commit >= self.log.membership_index()
    }
}

/// The disk and the network.
impl Node {
    pub(super) fn is_state_durable(&self) -> bool {
        self.writes.durable_state() == self.state
    }

    /// Returns whether a new vote would queue behind the last one, or behind a stalled write.
    pub(super) fn is_disk_busy(&self) -> bool {
        !self.is_state_durable() || self.writes.stalled_for() >= self.config.election_timeout
    }

    /// Returns whether a snapshot has overtaken a stalled write.
    pub(super) fn is_disk_overtaken(&self) -> bool {
        self.writes.is_behind(self.log.start().index)
            && self.writes.stalled_for() >= self.config.leader_timeout()
    }

    pub(super) fn poll_write(&mut self) -> Option<Write> {
        self.writes.poll(self.state, &self.log)
    }

    pub(super) fn send(&mut self, to: MemberId, body: Body) {
        let message = Message { term: self.term(), body };
        self.messages.push((to, message));
    }

    /// Sends a message once the change that was just made is durable (§3.8).
    pub(super) fn send_after_write(&mut self, to: MemberId, body: Body) {
        let message = Message { term: self.term(), body };
        self.writes.defer(to, message);
    }

    pub(super) fn take_messages(&mut self) -> Vec<(MemberId, Message)> {
        std::mem::take(&mut self.messages)
    }
}
