//! The follower's side of log replication (Ongaro's thesis, §3.5).

use std::time::Duration;

use super::message::Body;
use super::node::Node;
use crate::entry::LogEntry;
use crate::id::{LogId, MemberId};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Follower {
    leader: Option<MemberId>,
    since_last_contact: Duration,
    /// The log is known to match the leader's up to this index.
    matched: u64,
    /// The leader's commit index. Heartbeats overtake entries, so these may still be in flight.
    leader_commit: u64,
}

impl Follower {
    pub(super) fn of(leader: MemberId) -> Self {
        Self { leader: Some(leader), ..Self::default() }
    }

    pub(super) fn leader(&self) -> Option<MemberId> {
        self.leader
    }

    pub(super) fn leader_commit(&self) -> u64 {
        self.leader_commit
    }

    pub(super) fn has_heard_within(&self, time: Duration) -> bool {
        self.leader.is_some() && self.since_last_contact < time
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.since_last_contact += elapsed;
    }

    /// Handles a message from the leader of the current term.
    pub(super) fn handle_message(&mut self, node: &mut Node, leader: MemberId, body: Body) {
        self.since_last_contact = Duration::ZERO;
        match body {
            // Each snapshot reopens the leader's window, so the writes would pile up. Probes are dropped too, since a
            // rejection causes a retransmission.
            Body::AppendEntries { .. } if node.is_disk_overtaken() => {}
            Body::AppendEntries { attempt, previous, entries, commit } => {
                self.leader_commit = self.leader_commit.max(commit);
                if node.log.matches(previous) {
                    self.append(node, leader, previous, entries);
                } else {
                    let hint = node.log.find_conflict(previous).unwrap_or(node.log.start());
                    node.send(leader, Body::AppendEntriesRejected { attempt, hint });
                }
            }
            Body::Heartbeat { round, matched, commit } => {
                // Not the maximum: one wrong number must not last for the whole term.
                self.leader_commit = commit;
                let response = self.handle_heartbeat(node, round, matched);
                node.send(leader, response);
            }
            _ => {}
        }
        node.commit_to(self.leader_commit.min(self.matched));
    }

    /// Returns the response. Unlike in etcd, the follower checks `matched`, since its disk may have been rolled back.
    fn handle_heartbeat(&mut self, node: &Node, round: u64, matched: LogId) -> Body {
        if !node.log.matches(matched) {
            return Body::HeartbeatRejected { missing: matched.index, start: node.log.start() };
        }
        self.matched = self.matched.max(matched.index);
        Body::HeartbeatResponse { round, durable: durable_up_to(node, node.log.last()) }
    }

    /// Appends the entries that the log lacks. Only a conflict removes entries, so a late message does no harm.
    fn append(
        &mut self,
        node: &mut Node,
        leader: MemberId,
        previous: LogId,
        mut entries: Vec<LogEntry>,
    ) {
        let last = entries.last().map_or(previous, |entry| entry.id);
        let response = |durable| Body::AppendEntriesResponse { received: last.index, durable };
        let known = entries.iter().take_while(|entry| node.log.matches(entry.id)).count();
        match entries.get(known).map(|entry| entry.previous_index() + 1) {
            None => node.send(leader, response(durable_up_to(node, last))),
            // No current leader contradicts a committed entry.
            Some(first) if first <= node.commit => return,
            Some(first) => {
                node.log.truncate(first);
                node.writes.truncate(first);
                entries.drain(known..).for_each(|entry| node.log.push(entry));
                node.send_after_write(leader, response(last));
            }
        }
        self.matched = self.matched.max(last.index);
    }
}

/// Returns the last entry up to `limit` that the follower may acknowledge now.
///
/// The term must be durable too. Otherwise an earlier leader could replace the entry after a restart, which would look
/// like a rollback.
fn durable_up_to(node: &Node, limit: LogId) -> LogId {
    let durable = node.writes.durable();
    let id = if limit.index <= durable { Some(limit) } else { node.log.id(durable) };
    id.filter(|_| node.is_state_durable()).unwrap_or_default()
}
