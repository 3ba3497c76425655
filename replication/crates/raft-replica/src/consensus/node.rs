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
    /// The current term, and the vote in that term. They may not be durable yet.
    state: HardState,
    log: Log,
    /// All entries up to this index are committed. The commit index need not be persisted (§3.8): after a restart it
    /// begins at the start of the log, and the leader raises it again.
    commit: Index,
    /// The last index of the latest snapshot that this process loaded at startup or installed later. `leader_must_have`
    /// compares this with `commit`, to tell whether the commit index was raised by a leader or merely taken from a
    /// snapshot.
    snapshot_commit: Index,
    /// The outgoing messages that the next call of `Raft::poll_output` will return.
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
        // An entry spans one index for each of its commands, and the entry's id contains the last of those indexes.
        let index = self.log.last().index + payload.width();
        let id = LogId { term: self.term(), index };
        // Timestamps never decrease along the log, even if this leader's clock is behind that of the previous one.
        let time = now.max(self.log.last_time());
        self.log.push(LogEntry { id, time, payload });
        index
    }

    /// Appends an entry received from the leader.
    pub(super) fn push(&mut self, entry: LogEntry) {
        self.log.push(entry);
    }

    /// Removes the entries at and after `from`. A follower calls this when those entries conflict with the leader's log
    /// (§3.5).
    pub(super) fn truncate(&mut self, from: Index) {
        assert!(from > self.commit, "the committed entry {from} must stay");
        self.log.truncate(from);
        self.writes.truncate(from);
    }

    /// Raises the commit index to `index`, within limits: a late message cannot lower it, and a forged message cannot
    /// move it beyond the end of the log.
    pub(super) fn commit_to(&mut self, index: Index) {
        let index = index.min(self.log.last().index);
        self.commit = self.commit.max(index);
    }

    /// Returns whether an entry of the current term is committed. Only then does a new leader know that its commit
    /// index covers everything that earlier leaders committed (§6.4).
    pub(super) fn has_committed_in_term(&self) -> bool {
        self.log.term(self.commit) == Some(self.term())
    }

    /// Returns whether the current leader is certain to have this member's entry at `index`, so that a mismatch there
    /// proves a safety violation (§3.6).
    ///
    /// By Leader Completeness, the leader has every entry that was committed in its term or before. However, if this
    /// member's commit index comes only from a snapshot, the entries may have been committed by a newer leader whose
    /// term this member has not seen yet. The leader that this member still follows may legitimately lack those
    /// entries, so the result is `false` in that case.
    pub(super) fn leader_must_have(&self, index: Index) -> bool {
        index <= self.commit && self.commit > self.snapshot_commit
    }

    /// Installs a snapshot, and raises the commit index to the snapshot's last entry (§5.1). `log` is an empty log that
    /// starts after that entry, and normally replaces the existing log.
    ///
    /// If the existing log already contains the snapshot's last entry, the existing log is kept instead, because this
    /// member may have acknowledged later entries, and the leader relies on them.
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

    /// Drops entries up to the index `to` from memory (§5.1). An entry is always kept if it is uncommitted, or if it
    /// has not been submitted for writing yet.
    pub(super) fn compact(&mut self, to: Index, keep_bytes: usize) {
        let to = to.min(self.commit).min(self.writes.submitted());
        self.log.compact(to, keep_bytes);
    }

    /// Records that the entry after `index` is no longer on the disk. From now on, a follower that lacks this entry
    /// needs a snapshot.
    pub(super) fn forget_history_up_to(&mut self, index: Index) {
        self.log.forget_history_up_to(index);
    }
}

/// The membership.
impl Node {
    pub(super) fn is_voter(&self) -> bool {
        self.log.membership().is_voter(self.id)
    }

    /// Returns whether this member is a voter in either the latest membership or the last committed one. A voter whose
    /// removal is not committed yet must still campaign, because it may be the only member whose log is complete enough
    /// to win (§4.2.2).
    pub(super) fn may_be_voter(&self) -> bool {
        self.is_voter() || self.committed_membership().is_voter(self.id)
    }

    /// Returns the last membership that is known to be committed.
    pub(super) fn committed_membership(&self) -> &Arc<Membership> {
        // A leader appends a membership only after the previous one is committed (§4.1). So every membership but the
        // last is committed, even if this member's commit index has not reached it.
        let before_last = self.log.membership_index().saturating_sub(1);
        // If the cluster was restored from a backup, the membership that the restore created always counts as
        // committed. That membership has only one voter, and the restore wrote it directly to that voter's disk, so a
        // quorum already stores it.
        let restored = self.log.membership().origin.index;
        let committed = self.commit.max(before_last).max(restored);
        self.log.membership_at(committed)
    }

    /// Returns whether it is certain that no membership change is in progress. This requires that the last membership
    /// in this log is committed. It also requires that an entry of the current term is committed, because until then,
    /// an uncommitted change in another member's log could still take effect.
    pub(super) fn is_membership_settled(&self) -> bool {
        self.has_committed_in_term() && self.commit >= self.log.membership_index()
    }
}

/// The disk and the network.
impl Node {
    /// Returns whether the current term and vote are on the disk.
    pub(super) fn is_state_durable(&self) -> bool {
        self.writes.durable_state() == self.state
    }

    /// Returns whether a new vote could not be written promptly, because the previous term or vote is still being
    /// written, or because the disk has been stalled for an election timeout.
    pub(super) fn is_disk_busy(&self) -> bool {
        !self.is_state_durable() || self.writes.stalled_for() >= self.config.election_timeout
    }

    /// Returns whether the disk has been stalled for so long that a snapshot now covers all entries of the oldest
    /// unfinished write. A follower in this state ignores new entries, because they would pile up in memory.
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

    /// Queues a message that is sent only after the next write is durable (§3.8). The caller must just have changed the
    /// vote or the log, so that there is a next write.
    pub(super) fn send_after_write(&mut self, to: MemberId, body: Body) {
        let message = Message { term: self.term(), body };
        self.writes.defer(to, message);
    }

    pub(super) fn take_messages(&mut self) -> Vec<(MemberId, Message)> {
        std::mem::take(&mut self.messages)
    }
}
