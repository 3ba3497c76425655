//! The leader: commits entries, confirms reads, and transfers its leadership.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::message::{Body, ReadId};
use super::node::Node;
use super::progress::Progress;
use super::thrift::Thrift;
use crate::id::MemberId;

/// The leader drops further `ReadIndex` requests. Their senders retry.
pub(super) const MAX_PENDING_READS: usize = 4096;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    followers: BTreeMap<MemberId, Progress>,
    /// The last round of heartbeats.
    round: u64,
    until_heartbeat: Duration,
    /// The followers that get new entries at once. The others get them in batches.
    write_quorum: Thrift,
    /// The followers that get the heartbeats for reads.
    read_quorum: Thrift,
    reads: VecDeque<PendingRead>,
    transfer: Option<Transfer>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PendingRead {
    from: MemberId,
    id: ReadId,
    /// The commit index when the request arrived, if the leader knew it by then.
    index: Option<u64>,
    /// The first round that began after the request.
    round: u64,
}

/// A leadership transfer (Ongaro's thesis, §3.10).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Transfer {
    to: MemberId,
    /// The time since the request, and later since `TimeoutNow`.
    elapsed: Duration,
    has_sent_timeout_now: bool,
}

impl Leader {
    /// Returns a leader whose first entry is the last one of the log.
    pub(super) fn new(node: &Node) -> Self {
        let mut leader = Self::default();
        leader.track_members(node);
        leader
    }

    /// Makes the members the followers. Replication to a new one begins with the last entry.
    pub(super) fn track_members(&mut self, node: &Node) {
        let members = &node.log.membership().members;
        self.followers.retain(|id, _| members.contains_key(id));
        for &id in members.keys().filter(|&&id| id != node.id) {
            self.followers.entry(id).or_insert_with(|| Progress::new(node.log.last().index - 1));
        }
    }

    pub(super) fn progress(&self) -> impl Iterator<Item = (MemberId, &Progress)> {
        self.followers.iter().map(|(id, progress)| (*id, progress))
    }

    /// Returns `false` shortly before the leader steps down, so that its successor has the whole log.
    pub(super) fn accepts_proposals(&self, node: &Node) -> bool {
        let limit = node.config.leader_timeout() - node.config.heartbeat_interval();
        self.transfer.is_none() && node.is_voter() && !node.writes.lags_behind_quorum(limit)
    }

    /// Returns whether the leader is removed (Ongaro's thesis, §4.2.2), fails `CheckQuorum` (§6.2), or has a bad disk.
    pub(super) fn must_step_down(&self, node: &Node) -> bool {
        let limit = node.config.leader_timeout();
        let is_removed = !node.is_voter() && node.is_membership_settled();
        let has_quorum =
            node.log.membership().has_quorum(|id| id == node.id || self.is_active(id, limit));
        is_removed || !has_quorum || node.writes.lags_behind_quorum(limit)
    }

    /// Returns the suitable active voter with the most entries.
    pub(super) fn successor(
        &self,
        node: &Node,
        is_suitable: impl Fn(MemberId) -> bool,
    ) -> Option<MemberId> {
        let eligible =
            self.progress().filter(|(id, _)| self.is_eligible(node, *id) && is_suitable(*id));
        eligible.max_by_key(|(_, progress)| progress.matched()).map(|(id, _)| id)
    }

    /// Handles a message of the current term.
    pub(super) fn handle_message(&mut self, node: &mut Node, from: MemberId, body: &Body) {
        match *body {
            Body::ReadIndex { id } => {
                if self.reads.len() < MAX_PENDING_READS {
                    let index = node.has_committed_in_term().then_some(node.commit);
                    self.reads.push_back(PendingRead { from, id, index, round: self.round + 1 });
                    self.followers.entry(from).and_modify(Progress::flush);
                }
            }
            Body::TransferLeader { to } => {
                if self.transfer.is_none() && self.is_eligible(node, to) {
                    let elapsed = Duration::ZERO;
                    self.transfer = Some(Transfer { to, elapsed, has_sent_timeout_now: false });
                    self.flush(node);
                }
            }
            Body::HeartbeatResponse { round, .. } if round > self.round => {}
            _ => {
                if let Some(progress) = self.followers.get_mut(&from) {
                    progress.handle_response(node, body);
                    self.advance_commit(node);
                    self.confirm_reads(node);
                }
            }
        }
    }

    pub(super) fn handle_loss(&mut self, id: MemberId) {
        self.followers.entry(id).and_modify(Progress::handle_loss);
    }

    pub(super) fn handle_snapshot_sent(&mut self, id: MemberId, index: u64) {
        self.followers.entry(id).and_modify(|progress| progress.handle_snapshot_sent(index));
    }

    pub(super) fn tick(&mut self, node: &Node, elapsed: Duration) {
        self.until_heartbeat = self.until_heartbeat.saturating_sub(elapsed);
        self.write_quorum.tick(elapsed);
        self.read_quorum.tick(elapsed);
        self.followers.values_mut().for_each(|progress| progress.tick(elapsed));
        if let Some(mut transfer) = self.transfer.take() {
            transfer.elapsed += elapsed;
            // The target may have to finish one write and do another one, on a disk like this one.
            let timeout = node.config.leader_timeout();
            let limit = timeout + 2 * node.writes.latency().min(4 * timeout);
            if transfer.elapsed < limit && self.is_eligible(node, transfer.to) {
                self.transfer = Some(transfer);
            }
        }
    }

    pub(super) fn poll_timeout(&self) -> Duration {
        let followers = self.followers.values().map(Progress::poll_timeout);
        let hedges = [&self.write_quorum, &self.read_quorum].map(Thrift::poll_timeout);
        followers.chain(hedges).flatten().fold(self.until_heartbeat, Duration::min)
    }

    /// Commits the entries that a quorum has on disk. The leader need not be part of it (Ongaro's thesis, §10.2.1).
    pub(super) fn advance_commit(&mut self, node: &mut Node) {
        let index = self.quorum_value(node, node.writes.durable(), Progress::matched);
        // An entry of an earlier term can be replaced even if a quorum has it (Ongaro's thesis, §3.6.2).
        if node.log.term(index) == Some(node.state.term) {
            node.commit_to(index);
            node.writes.handle_commit(index);
            self.write_quorum
                .handle_quorum(index, reached(&self.followers, Progress::matched, index));
        }
    }

    /// Sends the entries that are held back.
    pub(super) fn flush(&mut self, node: &mut Node) {
        self.followers.iter_mut().for_each(|(id, progress)| progress.send_entries(node, *id));
    }

    pub(super) fn send_messages(&mut self, node: &mut Node) {
        let is_heartbeat_due = self.until_heartbeat.is_zero();
        if is_heartbeat_due {
            self.until_heartbeat = node.config.heartbeat_interval();
        }
        let read_round = self.reads.back().map_or(0, |read| read.round);
        if is_heartbeat_due || read_round > self.round {
            self.round += 1;
        }
        if !self.reads.is_empty() {
            self.read_quorum.handle_request(read_round);
        }
        if node.commit < node.log.last().index {
            self.write_quorum.handle_request(node.log.last().index);
        }
        for (&id, progress) in &mut self.followers {
            if progress.awaits_entries(node, id) || self.write_quorum.includes(id) {
                progress.send_entries(node, id);
            }
            let confirms_read = progress.sent_round() < read_round && self.read_quorum.includes(id);
            if is_heartbeat_due || confirms_read || progress.awaits_commit(node, id) {
                node.send(id, progress.heartbeat(self.round, node.commit));
            }
            progress.schedule_flush(node);
        }
        self.send_timeout_now(node);
        self.confirm_reads(node);
    }

    /// Lets the target of a transfer campaign once it has the whole log.
    fn send_timeout_now(&mut self, node: &mut Node) {
        let Some(transfer) = &mut self.transfer else { return };
        let matched = self.followers.get(&transfer.to).map(Progress::matched);
        if matched == Some(node.log.last().index) && !transfer.has_sent_timeout_now {
            (transfer.has_sent_timeout_now, transfer.elapsed) = (true, Duration::ZERO);
            node.send(transfer.to, Body::TimeoutNow);
        }
    }

    /// Answers the reads whose round a quorum has confirmed (Ongaro's thesis, §6.4).
    fn confirm_reads(&mut self, node: &mut Node) {
        // A new leader does not know yet which entries are committed.
        if self.reads.is_empty() || !node.has_committed_in_term() {
            return;
        }
        let confirmed = self.quorum_value(node, self.round, Progress::round);
        self.read_quorum
            .handle_quorum(confirmed, reached(&self.followers, Progress::round, confirmed));
        let count = self.reads.partition_point(|read| read.round <= confirmed);
        for PendingRead { from, id, index, .. } in self.reads.drain(..count) {
            let index = index.unwrap_or(node.commit);
            if from == node.id {
                node.reads.confirm(id, index);
            } else {
                node.send(from, Body::ReadIndexResponse { id, index });
            }
        }
    }

    fn quorum_value(&self, node: &Node, own: u64, value: fn(&Progress) -> u64) -> u64 {
        let of_follower = |id| self.followers.get(&id).map_or(0, value);
        node.log.membership().quorum_value(|id| if id == node.id { own } else { of_follower(id) })
    }

    /// Returns whether a follower could take over the leadership.
    fn is_eligible(&self, node: &Node, id: MemberId) -> bool {
        node.log.membership().is_voter(id) && self.is_active(id, node.config.election_timeout)
    }

    fn is_active(&self, id: MemberId, within: Duration) -> bool {
        let progress = self.followers.get(&id).filter(|progress| !progress.has_lost_entries());
        progress.is_some_and(|progress| progress.since_last_contact() < within)
    }
}

/// Returns the followers whose value has reached a number.
fn reached(
    followers: &BTreeMap<MemberId, Progress>,
    value: fn(&Progress) -> u64,
    number: u64,
) -> impl Iterator<Item = MemberId> {
    followers.iter().filter(move |(_, progress)| value(progress) >= number).map(|(id, _)| *id)
}
