//! The leader: commits entries, confirms reads, and transfers its leadership.
//!
//! - The leader commits an index only if its entry is durable on a quorum and belongs to this term (§3.6.2).
//! - It answers a read only if each member of a quorum was still in this term after the read began, which proves that
//!   no later leader was elected before the read (§6.4). Normally the evidence is a new round of heartbeats. If the
//!   leader and the follower that asks form a quorum by themselves, [the request is evidence
//!   enough](Leader::completes_quorum). Reads never depend on a clock.
//! - It keeps a [`Progress`] for each other member of the last membership in its log. Only voters count for a quorum.
//!
//! A leader may be deposed without knowing it. That is safe: a quorum has then moved on to a later term, so the old
//! leader can get neither acknowledgements from a quorum, nor confirmation for a read that begins afterwards.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::message::{Body, ReadId, Round};
use super::node::Node;
use super::progress::Progress;
use super::thrift::Thrift;
use crate::entry::LogEntry;
use crate::id::{Index, MemberId};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    followers: BTreeMap<MemberId, Progress>,
    /// The number of the latest round of heartbeats. Followers echo it, which shows that they were still in this term
    /// after the round began.
    round: Round,
    until_heartbeat: Duration,
    /// The followers that get new entries at once. The others get them in batches.
    write_quorum: Thrift<Index>,
    /// The followers that get an extra heartbeat at once when a read has to be confirmed. The others get only the
    /// periodic heartbeats.
    read_quorum: Thrift<Round>,
    /// The reads that wait for a quorum to confirm this leader, in the order of their rounds.
    reads: VecDeque<PendingRead>,
    transfer: Option<Transfer>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PendingRead {
    from: MemberId,
    id: ReadId,
    /// The commit index when the request arrived. `None` if the leader had not yet committed an entry of its term. The
    /// read then gets the commit index at the time of its confirmation.
    index: Option<Index>,
    /// The first round of heartbeats that begins after the request arrived. A quorum must respond to this round or a
    /// later one.
    round: Round,
}

/// A leadership transfer (§3.10).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Transfer {
    to: MemberId,
    /// The time since the transfer was requested. It restarts when `TimeoutNow` is sent.
    elapsed: Duration,
    has_sent_timeout_now: bool,
}

impl Leader {
    /// Returns the state of a new leader. The caller has already appended the first entry of the term.
    pub(super) fn new(node: &Node) -> Self {
        let mut leader = Self::default();
        leader.track_members(node);
        leader
    }

    /// Keeps one `Progress` for each other member of the latest membership.
    ///
    /// The leader optimistically assumes that a new follower lacks only the last entry. If the follower is further
    /// behind, it rejects the first probe, and the leader goes back (§3.5).
    pub(super) fn track_members(&mut self, node: &Node) {
        let members = &node.log().membership().members;
        self.followers.retain(|id, _| members.contains_key(id));
        let before_last = node.log().last().index - 1;
        for &id in members.keys().filter(|&&id| id != node.id) {
            self.followers.entry(id).or_insert_with(|| Progress::new(before_last));
        }
    }

    pub(super) fn progress(&self) -> impl Iterator<Item = (MemberId, &Progress)> {
        self.followers.iter().map(|(id, progress)| (*id, progress))
    }

    /// Returns whether the leader takes new proposals. It refuses them during a transfer, once it is no longer a voter,
    /// and shortly before it steps down because of a slow disk, so that its successor can receive the whole log.
    pub(super) fn accepts_proposals(&self, node: &Node) -> bool {
        let limit = node.config.leader_timeout() - node.config.heartbeat_interval();
        self.transfer.is_none() && node.is_voter() && !node.writes.lags_behind_quorum(limit)
    }

    /// Returns whether the leader must step down, for one of three reasons:
    ///
    /// - It is no longer a voter, and that change is committed (§4.2.2).
    /// - It has not heard from a quorum for too long (`CheckQuorum`, §6.2). It may be partitioned from the others, and
    ///   clients should look for another leader.
    /// - Its disk is stalled on entries that a quorum has written much faster.
    pub(super) fn must_step_down(&self, node: &Node) -> bool {
        let limit = node.config.leader_timeout();
        let is_removed = !node.is_voter() && node.is_membership_settled();
        let has_quorum =
            node.log().membership().has_quorum(|id| id == node.id || self.is_active(id, limit));
        is_removed || !has_quorum || node.writes.lags_behind_quorum(limit)
    }

    /// Returns the active voter with the most entries. It is the most likely to win an election at once.
    pub(super) fn successor(&self, node: &Node) -> Option<MemberId> {
        let eligible = self.progress().filter(|(id, _)| self.is_eligible(node, *id));
        eligible.max_by_key(|(_, progress)| progress.matched()).map(|(id, _)| id)
    }

    /// Handles a message of the current term.
    pub(super) fn handle_message(&mut self, node: &mut Node, from: MemberId, body: &Body) {
        match *body {
            Body::ReadIndex { id } => self.handle_read_index(node, from, id),
            Body::TransferLeader { to } => self.begin_transfer(node, to),
            // Ignore a response to a round that has not begun. Recording it would confirm future reads in advance.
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
        if let Some(progress) = self.followers.get_mut(&id) {
            progress.handle_loss();
        }
    }

    pub(super) fn handle_snapshot_sent(&mut self, id: MemberId, index: Index) {
        if let Some(progress) = self.followers.get_mut(&id) {
            progress.handle_snapshot_sent(index);
        }
    }

    pub(super) fn send_history(&mut self, node: &mut Node, id: MemberId, entries: &[LogEntry]) {
        if let Some(progress) = self.followers.get_mut(&id) {
            progress.send_history(node, id, entries);
        }
    }

    pub(super) fn tick(&mut self, node: &Node, elapsed: Duration) {
        self.until_heartbeat = self.until_heartbeat.saturating_sub(elapsed);
        self.write_quorum.tick(elapsed);
        self.read_quorum.tick(elapsed);
        for progress in self.followers.values_mut() {
            progress.tick(elapsed);
        }
        // Abort a transfer that takes too long or whose target is no longer eligible, so that the leader accepts
        // proposals again (§3.10).
        if let Some(mut transfer) = self.transfer.take() {
            transfer.elapsed += elapsed;
            // The target may have to finish one write before it can write its vote, so allow for two writes. Assume
            // that its disk is as slow as the leader's.
            let timeout = node.config.leader_timeout();
            let limit = timeout + 2 * node.writes.latency().min(4 * timeout);
            if transfer.elapsed < limit && self.is_eligible(node, transfer.to) {
                self.transfer = Some(transfer);
            }
        }
    }

    pub(super) fn poll_timeout(&self) -> Duration {
        let followers = self.followers.values().map(Progress::poll_timeout);
        let hedges = [self.write_quorum.poll_timeout(), self.read_quorum.poll_timeout()];
        followers.chain(hedges).flatten().fold(self.until_heartbeat, Duration::min)
    }

    /// Commits the entries that are durable on a quorum (§3.5). The leader need not be part of that quorum (§10.2.1).
    pub(super) fn advance_commit(&mut self, node: &mut Node) {
        let index = self.quorum_value(node, node.writes.durable(), Progress::matched);
        // Counting replicas commits only entries of the leader's own term. An entry of an earlier term can still be
        // replaced even if a quorum stores it (§3.6.2, and `transcripts/figure_8.txt`). Such an entry is committed
        // indirectly, together with the first entry of this term.
        if node.log().term(index) != Some(node.term()) {
            return;
        }
        node.commit_to(index);
        node.writes.handle_commit(index);
        let quorum = reached(&self.followers, Progress::matched, index);
        self.write_quorum.handle_quorum(index, quorum);
    }

    /// Sends all followers the entries that were held back for batching, as far as the limit for unacknowledged bytes
    /// allows.
    pub(super) fn flush(&mut self, node: &mut Node) {
        for (&id, progress) in &mut self.followers {
            progress.send_entries(node, id);
        }
    }

    /// Sends the entries and heartbeats that are due at the end of a turn. All reads that arrived during the turn share
    /// one round of heartbeats.
    pub(super) fn send_messages(&mut self, node: &mut Node) {
        let is_heartbeat_due = self.until_heartbeat.is_zero();
        if is_heartbeat_due {
            self.until_heartbeat = node.config.heartbeat_interval();
        }
        let read_round = self.reads.back().map_or(Round::default(), |read| read.round);
        if is_heartbeat_due || read_round > self.round {
            self.round = self.round.next();
        }
        // To save messages, the leader contacts only as many followers at once as a quorum needs (see `Thrift`). Time
        // the pending reads and writes, so that the other followers are contacted too if these respond late.
        if !self.reads.is_empty() {
            self.read_quorum.handle_request(read_round);
        }
        if node.commit() < node.log().last().index {
            self.write_quorum.handle_request(node.log().last().index);
        }
        for (&id, progress) in &mut self.followers {
            if progress.awaits_entries(node, id) || self.write_quorum.includes(id) {
                progress.send_entries(node, id);
            }
            // Besides the periodic heartbeat, send one to confirm a read, or to announce a commit index that the
            // follower is waiting for.
            let confirms_read = progress.sent_round() < read_round && self.read_quorum.includes(id);
            if is_heartbeat_due || confirms_read || progress.awaits_commit(node, id) {
                progress.send_heartbeat(node, id, self.round);
            }
            progress.schedule_flush(node);
        }
        self.send_timeout_now(node);
        self.confirm_reads(node);
    }

    /// Begins a leadership transfer (§3.10). The leader stops accepting proposals, so that the target can catch up with
    /// a log that no longer grows.
    fn begin_transfer(&mut self, node: &mut Node, to: MemberId) {
        if self.transfer.is_some() || !self.is_eligible(node, to) {
            return;
        }
        self.transfer = Some(Transfer { to, elapsed: Duration::ZERO, has_sent_timeout_now: false });
        self.flush(node);
    }

    /// Tells the target of a transfer to campaign, once it has the leader's whole log (§3.10). The target's log is then
    /// at least as up to date as any other follower's, so it can win their votes.
    fn send_timeout_now(&mut self, node: &mut Node) {
        let Some(transfer) = &mut self.transfer else { return };
        let matched = self.followers.get(&transfer.to).map(Progress::matched);
        if matched == Some(node.log().last().index) && !transfer.has_sent_timeout_now {
            transfer.has_sent_timeout_now = true;
            transfer.elapsed = Duration::ZERO;
            node.send(transfer.to, Body::TimeoutNow);
        }
    }

    /// Handles a request for a read index (§6.4).
    ///
    /// The read index is the commit index at the time of the request. Before the leader returns it, it must make sure
    /// that it has not been deposed, because a later leader could have committed more. The read therefore waits for the
    /// next round of heartbeats, unless `completes_quorum` shows that this is unnecessary.
    fn handle_read_index(&mut self, node: &mut Node, from: MemberId, id: ReadId) {
        // A new leader has all committed entries, but does not know which ones they are until it has committed an entry
        // of its own term.
        let index = node.has_committed_in_term().then_some(node.commit());
        match index {
            Some(index) if self.completes_quorum(node, from) => {
                node.send(from, Body::ReadIndexResponse { id, index });
            }
            _ if self.reads.len() >= node.config.max_pending_reads => return,
            _ => self.reads.push_back(PendingRead { from, id, index, round: self.round.next() }),
        }
        // The follower can serve the read only once it has committed up to the read index, so stop holding back its
        // entries and the commit index.
        if let Some(progress) = self.followers.get_mut(&from) {
            progress.flush();
        }
    }

    /// Returns whether the leader can answer a `ReadIndex` request from this follower without a round of heartbeats,
    /// because the two of them form a quorum, as in a cluster of three.
    ///
    /// The thesis always requires a round, to prove that no later leader was elected before the read began. Here the
    /// request itself proves that. The follower sent it after its reads began, and was in this term at that time. The
    /// leader is in this term now. Any later leader needs the vote of one of these two, so it can only have been
    /// elected after the reads began. That also holds during a membership change: the first later leader uses this
    /// membership or the one before it, and their quorums overlap.
    ///
    /// The proof covers only the reads of this request. The request may be old or duplicated, and the follower may have
    /// voted since, so it must not count as a response to any round of heartbeats. A follower whose disk has lost
    /// entries does not count at all, because it may also have forgotten a vote.
    fn completes_quorum(&self, node: &Node, from: MemberId) -> bool {
        let Some(progress) = self.followers.get(&from) else { return false };
        let is_quorum = node.log().membership().has_quorum(|id| id == node.id || id == from);
        is_quorum && !progress.has_lost_entries()
    }

    /// Answers the reads whose round was confirmed by a quorum (§6.4).
    fn confirm_reads(&mut self, node: &mut Node) {
        // The commit index of a new leader may be too low until it has committed an entry of its own term.
        if self.reads.is_empty() || !node.has_committed_in_term() {
            return;
        }
        let confirmed = self.quorum_value(node, self.round, Progress::round);
        let quorum = reached(&self.followers, Progress::round, confirmed);
        self.read_quorum.handle_quorum(confirmed, quorum);
        let count = self.reads.partition_point(|read| read.round <= confirmed);
        for PendingRead { from, id, index, .. } in self.reads.drain(..count) {
            let index = index.unwrap_or(node.commit());
            if from == node.id {
                node.reads.confirm(id, index);
            } else {
                node.send(from, Body::ReadIndexResponse { id, index });
            }
        }
    }

    /// Returns the greatest index or round that a quorum of the voters has reached. `own` is the leader's value, and
    /// `value` returns that of a follower.
    fn quorum_value<N: Copy + Default + Ord>(
        &self,
        node: &Node,
        own: N,
        value: fn(&Progress) -> N,
    ) -> N {
        let of_follower = |id| self.followers.get(&id).map_or(N::default(), value);
        node.log().membership().quorum_value(|id| if id == node.id { own } else { of_follower(id) })
    }

    /// Returns whether a follower could take over the leadership.
    fn is_eligible(&self, node: &Node, id: MemberId) -> bool {
        node.log().membership().is_voter(id) && self.is_active(id, node.config.election_timeout)
    }

    fn is_active(&self, id: MemberId, within: Duration) -> bool {
        let Some(progress) = self.followers.get(&id) else { return false };
        !progress.has_lost_entries() && progress.since_last_contact() < within
    }
}

/// Returns the followers whose value is at least `number`.
fn reached<N: Copy + Ord>(
    followers: &BTreeMap<MemberId, Progress>,
    value: fn(&Progress) -> N,
    number: N,
) -> impl Iterator<Item = MemberId> {
    followers.iter().filter(move |(_, progress)| value(progress) >= number).map(|(id, _)| *id)
}
