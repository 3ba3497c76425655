//! The follower's side of log replication (§3.5).
//!
//! - The log matches the leader's up to `matched`. The index rises only to an entry whose id the leader named, and Log
//!   Matching extends that to all entries before it. It begins at 0 with each leader.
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
    /// The leader's commit index. Heartbeats overtake entries, so these may still be in flight.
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

    /// Handles a message from the leader of the current term. Then commits up to the leader's commit index, as far as
    /// the logs are known to match (figure 3.1).
    pub(super) fn handle_message(
        &mut self,
        node: &mut Node,
        leader: MemberId,
        body: Body,
    ) -> Result<(), Violation> {
        self.since_last_contact = Duration::ZERO;
        let result = match body {
            // Each snapshot reopens the leader's window, so the writes would pile up. Probes are dropped too, since a
            // rejection causes a retransmission.
            Body::AppendEntries { .. } if node.is_disk_overtaken() => Ok(()),
            Body::AppendEntries { attempt, previous, entries, commit } => {
                self.leader_commit = self.leader_commit.max(commit);
                self.handle_append_entries(node, leader, attempt, previous, entries)
            }
            Body::Heartbeat { round, matched, commit } => {
                // Not the maximum: one wrong number must not last for the whole term.
                self.leader_commit = commit;
                self.handle_heartbeat(node, leader, round, matched)
            }
            _ => Ok(()),
        };
        node.commit_to(self.leader_commit.min(self.matched));
        result
    }

    /// Appends the entries that the log lacks, if it contains the preceding entry: the consistency check (§3.5).
    pub(super) fn handle_append_entries(
        &mut self,
        node: &mut Node,
        leader: MemberId,
        attempt: Attempt,
        previous: LogId,
        entries: Vec<LogEntry>,
    ) -> Result<(), Violation> {
        if !node.log().matches(previous) {
            let hint = node.log().find_conflict(previous).unwrap_or(node.log().start());
            node.send(leader, Body::AppendEntriesRejected { attempt, hint });
            return check_mismatch(node, leader, previous.index);
        }
        let last = entries.last().map_or(previous, |entry| entry.id);
        let response = |durable| Body::AppendEntriesResponse { received: last.index, durable };
        // Only a conflict removes entries, so a late message cannot remove entries that the follower already
        // acknowledged.
        let known = entries.iter().take_while(|entry| node.log().matches(entry.id)).count();
        if let Some(first_new) = entries.get(known) {
            let from = first_new.previous_index() + 1;
            if from <= node.commit() {
                return check_mismatch(node, leader, from);
            }
            node.truncate(from);
            for entry in entries.into_iter().skip(known) {
                node.push(entry);
            }
            node.send_after_write(leader, response(last));
        } else {
            let durable = durable_up_to(node, last);
            node.send(leader, response(durable));
        }
        self.matched = self.matched.max(last.index);
        Ok(())
    }

    /// Answers a heartbeat. Unlike in etcd, the follower checks `matched`, since its disk may have been rolled back.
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

/// Checks whether the leader's log may differ from this one at an index. That is normal for uncommitted entries.
fn check_mismatch(node: &Node, leader: MemberId, index: Index) -> Result<(), Violation> {
    if node.leader_must_have(index) {
        return Err(Violation::ContradictedCommit { term: node.term(), leader, index });
    }
    Ok(())
}

/// Returns the last entry up to `limit` that the follower may acknowledge now.
///
/// The term must be durable too. Otherwise an earlier leader could replace the entry after a restart, which would look
/// like a rollback.
fn durable_up_to(node: &Node, limit: LogId) -> LogId {
    if !node.is_state_durable() {
        return LogId::default();
    }
    let durable = node.writes.durable();
    if limit.index <= durable {
        return limit;
    }
    // Compaction can overtake the disk. The follower then acknowledges nothing.
    node.log().id(durable).unwrap_or_default()
}
