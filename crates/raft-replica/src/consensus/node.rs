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
    /// The last index of the latest snapshot that this process started from or installed. As long as `commit` equals
    /// this index, it comes from that snapshot and not from a leader, so `leader_must_have` cannot hold the current
    /// leader to the committed entries.
    snapshot_commit: Index,
    /// Messages for the next output.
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
        // An entry takes one index for each of its commands, and its id holds the last of them.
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

    /// Removes the entries from an index on, since they conflict with those of the leader (§3.5).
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
    /// By Leader Completeness, the leader has every entry that was committed in its term or before. A snapshot,
    /// however, does not record in which term its entries were committed. It may come from a newer leader whose term
    /// this member has not seen yet. The leader that this member knows is then deposed, and may legitimately lack those
    /// entries. The result is therefore `false` while the commit index comes only from a snapshot.
    pub(super) fn leader_must_have(&self, index: Index) -> bool {
        index <= self.commit && self.commit > self.snapshot_commit
    }

    /// Commits the entries of a snapshot, and continues with the empty log after it (§5.1).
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

    /// Drops entries up to the index `to` from memory (§5.1). Entries that are uncommitted, or have not been handed to
    /// the disk yet, are always kept.
    pub(super) fn compact(&mut self, to: Index, keep_bytes: usize) {
        let to = to.min(self.commit).min(self.writes.submitted());
        self.log.compact(to, keep_bytes);
    }

    /// Notes that the entry after `index` is no longer on the disk, so a follower that is that far behind needs a
    /// snapshot.
    pub(super) fn forget_history_up_to(&mut self, index: Index) {
        self.log.forget_history_up_to(index);
    }
}

/// The membership.
impl Node {
    pub(super) fn is_voter(&self) -> bool {
        self.log.membership().is_voter(self.id)
    }

    /// Returns whether this member is a voter, or was one and its removal is not committed yet. In the second case it
    /// must still campaign, because it may be the only member that can win (§4.2.2).
    pub(super) fn may_be_voter(&self) -> bool {
        self.is_voter() || self.committed_membership().is_voter(self.id)
    }

    /// Returns the last membership that is known to be committed.
    pub(super) fn committed_membership(&self) -> &Arc<Membership> {
        // A leader appends a membership only after the previous one is committed (§4.1). So every membership but the
        // last is committed, even if this member's commit index has not reached it.
        let before_last = self.log.membership_index().saturating_sub(1);
        // If the cluster was restored from a backup, the membership that the restore created counts as committed from
        // the start. The restore wrote it directly to the disk of the only voter, which is a quorum.
        let restored = self.log.membership().origin.index;
        let committed = self.commit.max(before_last).max(restored);
        self.log.membership_at(committed)
    }

    /// Returns whether no membership change can be in progress: the last membership in this log is committed, and so is
    /// an entry of the current term. The latter ensures that an uncommitted change in another member's log can never
    /// take effect.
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

    /// Returns whether the disk is stalled on a write whose entries a snapshot has already replaced.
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
