//! The follower's side of log replication (§3.5).
//!
//! - The follower's log is known to match the leader's up to `matched`. That index starts at 0 for each new leader, and
//!   rises only to an entry whose id the leader has sent. By Log Matching, all earlier entries then match too.
//! - The follower commits only up to `matched`. Later entries may be left over from another leader.
//! - The follower acknowledges only entries that are on its disk, since the leader counts them for a commit (§3.8).

use std::time::Duration;

use super::message::{Attempt, Body, Round};
use super::node::Node;
use super::violation::Violation;
use crate::entry::LogEntry;
use crate::id::{Index, LogId, MemberId};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Follower {
    leader: Option<MemberId>,
    since_last_contact: Duration,
    /// The log is known to match the leader's up to this index.
    matched: Index,
    /// The commit index that the leader last announced. It can be beyond the end of this follower's log, because a
    /// heartbeat can arrive before the entries that were sent ahead of it.
    leader_commit: Index,
}

impl Follower {
    pub(super) fn of(leader: MemberId) -> Self {
        Self { leader: Some(leader), ..Self::default() }
    }

    pub(super) fn leader(&self) -> Option<MemberId> {
        self.leader
    }

    pub(super) fn leader_commit(&self) -> Index {
        self.leader_commit
    }

    pub(super) fn has_heard_within(&self, time: Duration) -> bool {
        self.leader.is_some() && self.since_last_contact < time
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.since_last_contact += elapsed;
    }

    /// Handles a message from the leader of the current term. Afterwards, raises this follower's commit index to the
    /// leader's, but not beyond the last entry that is known to match the leader's log (figure 3.1).
    pub(super) fn handle_message(
        &mut self,
        node: &mut Node,
        leader: MemberId,
        body: Body,
    ) -> Result<(), Violation> {
        self.since_last_contact = Duration::ZERO;
        let result = match body {
            // Ignore `AppendEntries` while the disk is stalled on a write so old that a snapshot has already replaced
            // its entries. Otherwise memory would grow without bound: the leader would send one snapshot after another,
            // each followed by more entries, and those entries would queue up behind the stalled write. Probes
            // (`AppendEntries` without entries) are ignored as well, because rejecting a probe would make the leader
            // retransmit.
            Body::AppendEntries { .. } if node.is_disk_overtaken() => Ok(()),
            Body::AppendEntries { attempt, previous, entries, commit } => {
                self.leader_commit = self.leader_commit.max(commit);
                self.handle_append_entries(node, leader, attempt, previous, entries)
            }
            Body::Heartbeat { round, matched, commit } => {
                // Overwrite `leader_commit` instead of taking the maximum. If a bad message has set it too high, the
                // next heartbeat corrects it. With the maximum, the wrong value would stay for the rest of the term.
                self.leader_commit = commit;
                self.handle_heartbeat(node, leader, round, matched)
            }
            _ => Ok(()),
        };
        node.commit_to(self.leader_commit.min(self.matched));
        result
    }

    /// Handles `AppendEntries`: checks that the log contains `previous`, and appends the entries that it lacks (§3.5).
    pub(super) fn handle_append_entries(
        &mut self,
        node: &mut Node,
        leader: MemberId,
        attempt: Attempt,
        previous: LogId,
        entries: Vec<LogEntry>,
    ) -> Result<(), Violation> {
        // This is Raft's consistency check. If this log lacks `previous`, the entry just before the new ones, then this
        // log is either too short or has diverged from the leader's. Reject the request, with a hint that tells the
        // leader how far to go back.
        if !node.log().matches(previous) {
            let hint = node.log().find_conflict(previous).unwrap_or(node.log().start());
            node.send(leader, Body::AppendEntriesRejected { attempt, hint });
            return check_mismatch(node, leader, previous.index);
        }
        let last = entries.last().map_or(previous, |entry| entry.id);
        let response = |durable| Body::AppendEntriesResponse { received: last.index, durable };
        // Skip the entries that the log already has, and truncate only from the first one that differs. Truncating
        // right after `previous` would let a delayed message remove entries that the follower has acknowledged since.
        let known = entries.iter().take_while(|entry| node.log().matches(entry.id)).count();
        if let Some(first_new) = entries.get(known) {
            let from = first_new.previous_index() + 1;
            // A committed entry is never replaced, whatever the leader says.
            if from <= node.commit() {
                return check_mismatch(node, leader, from);
            }
            node.truncate(from);
            for entry in entries.into_iter().skip(known) {
                node.push(entry);
            }
            // Send the acknowledgement only after the entries are durable, because the leader counts it towards a
            // commit.
            node.send_after_write(leader, response(last));
        } else {
            // The request has no entries (it is a probe), or only entries that the log already has. There is nothing to
            // write, so report at once what is durable.
            let durable = durable_up_to(node, last);
            node.send(leader, response(durable));
        }
        self.matched = self.matched.max(last.index);
        Ok(())
    }

    /// Answers a heartbeat.
    ///
    /// `matched` is the last entry that this follower has acknowledged, according to the leader. Unlike in etcd, the
    /// follower checks that it still has that entry, and rejects the heartbeat if the entry is missing. The rejection
    /// tells the leader that the follower's disk may have been rolled back to an older state, so that the leader can
    /// stop counting this follower towards quorums.
    fn handle_heartbeat(
        &mut self,
        node: &mut Node,
        leader: MemberId,
        round: Round,
        matched: LogId,
    ) -> Result<(), Violation> {
        if !node.log().matches(matched) {
            let start = node.log().start();
            node.send(leader, Body::HeartbeatRejected { missing: matched.index, start });
            return check_mismatch(node, leader, matched.index);
        }
        self.matched = self.matched.max(matched.index);
        let durable = durable_up_to(node, node.log().last());
        node.send(leader, Body::HeartbeatResponse { round, durable });
        Ok(())
    }
}

/// Decides whether a mismatch between this log and the leader's at `index` is a safety violation. A mismatch at an
/// uncommitted entry is normal, and returns `Ok`. A mismatch at a committed entry that the leader must have means that
/// Raft's safety is broken, and returns the violation.
fn check_mismatch(node: &Node, leader: MemberId, index: Index) -> Result<(), Violation> {
    if node.leader_must_have(index) {
        return Err(Violation::ContradictedCommit { term: node.term(), leader, index });
    }
    Ok(())
}

/// Returns the last entry up to `limit` that the follower may acknowledge now.
///
/// The follower acknowledges nothing until its current term is durable. Otherwise it could crash, restart in an earlier
/// term, and let the leader of that earlier term replace an acknowledged entry. The current leader would then conclude
/// that the follower's disk has lost data.
fn durable_up_to(node: &Node, limit: LogId) -> LogId {
    if !node.is_state_durable() {
        return LogId::default();
    }
    let durable = node.writes.durable();
    if limit.index <= durable {
        return limit;
    }
    // If the last durable entry has been compacted, its term is no longer known. In that case, return the zero id,
    // which acknowledges nothing.
    node.log().id(durable).unwrap_or_default()
}
