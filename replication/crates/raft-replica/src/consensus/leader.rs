//! The leader: commits entries, confirms reads, and transfers its leadership.
//!
//! - The leader commits an index only if the entry at that index is durable on a quorum and belongs to the current term
//!   (§3.6.2).
//! - The leader answers a read only after it has learned that a quorum was still in its term after the read began. That
//!   proves that no later leader was elected before the read (§6.4). Normally the leader learns this from a new round
//!   of heartbeats. If the leader and the requesting follower form a quorum by themselves,
//!   [the request is evidence enough](Leader::completes_quorum). Reads never depend on a clock.
//! - The leader keeps a [`Progress`] for each other member of the last membership in its log. Only voters count towards
//!   a quorum.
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
    /// The number of the latest round of heartbeats. Each follower echoes the number in its response, which proves that
    /// the follower was still in this term after the round began.
    round: Round,
    until_heartbeat: Duration,
    /// The followers that get new entries at once. The others get them in batches.
    write_quorum: Thrift<Index>,
    /// The followers that get an extra heartbeat at once when a read has to be confirmed. The others get only the
    /// periodic heartbeats.
    read_quorum: Thrift<Round>,
    /// The reads that are waiting until a quorum confirms that this member is still the leader, oldest first.
    reads: VecDeque<PendingRead>,
    transfer: Option<Transfer>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PendingRead {
    from: MemberId,
    id: ReadId,
    /// The read index, which is the leader's commit index at the time the request arrived. `None` if the leader had not
    /// yet committed an entry of its term, because its commit index may then have been too low. Such a read uses the
    /// commit index at the time the read is confirmed.
    index: Option<Index>,
    /// The first round of heartbeats that begins after the request arrived. The read is confirmed once a quorum has
    /// responded to this round or a later one.
    round: Round,
}

/// A leadership transfer (§3.10).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Transfer {
    to: MemberId,
    /// The time since the transfer was requested, which is used to abort a slow transfer. It is reset to zero when the
    /// leader sends `TimeoutNow`, to give the target time for its election.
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

    /// Returns whether the leader accepts new proposals. The leader refuses them when it is about to hand over, so that
    /// its successor can catch up with a log that no longer grows. That is the case during a leadership transfer, once
    /// the leader is no longer a voter, and shortly before it steps down because of a slow disk.
    pub(super) fn accepts_proposals(&self, node: &Node) -> bool {
        let limit = node.config.leader_timeout() - node.config.heartbeat_interval();
        self.transfer.is_none() && node.is_voter() && !node.writes.lags_behind_quorum(limit)
    }

    /// Returns whether the leader must step down, for one of three reasons:
    ///
    /// - It is no longer a voter, and that change is committed (§4.2.2).
    /// - It has not heard from a quorum for too long (`CheckQuorum`, §6.2). It may be partitioned from the others, and
    ///   clients should look for another leader.
    /// - Its disk is stalled on a write, although a quorum has written the same entries much faster.
    pub(super) fn must_step_down(&self, node: &Node) -> bool {
        let limit = node.config.leader_timeout();
        let is_removed = !node.is_voter() && node.is_membership_settled();
        let has_quorum =
            node.log().membership().has_quorum(|id| id == node.id || self.is_active(id, limit));
        is_removed || !has_quorum || node.writes.lags_behind_quorum(limit)
    }

    /// Returns the follower that should take over when this leader steps down. Among the voters that have responded
    /// recently, this is the one with the most entries, because it is the most likely to win an election.
    pub(super) fn successor(&self, node: &Node) -> Option<MemberId> {
        let eligible = self.progress().filter(|(id, _)| self.is_eligible(node, *id));
        eligible.max_by_key(|(_, progress)| progress.matched()).map(|(id, _)| id)
    }

    /// Handles a message of the current term.
    pub(super) fn handle_message(&mut self, node: &mut Node, from: MemberId, body: &Body) {
        match *body {
            Body::ReadIndex { id } => self.handle_read_index(node, from, id),
            Body::TransferLeader { to } => self.begin_transfer(node, to),
            // Ignore a response to a round of heartbeats that the leader has not sent yet. If the leader recorded it,
            // future reads would count as confirmed by this follower without any real response.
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
            // Extend the timeout by the duration of two disk writes, because the target may have to finish a write in
            // progress before it can write its vote. The leader does not know the target's write latency, so it uses
            // its own as an estimate.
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
        // Commit only if the entry at `index` belongs to the leader's own term. An entry of an earlier term can still
        // be replaced even if a quorum stores it (§3.6.2, and `transcripts/figure_8.txt`). Such an entry is committed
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
        // To save messages, the leader at first contacts only as many followers as a quorum needs (see `Thrift`). Start
        // timing the pending reads and writes. If the chosen followers take too long to respond, the leader will
        // contact the remaining followers as well.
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

    /// Tells the target of a transfer to campaign, once the target has acknowledged the leader's whole log (§3.10). At
    /// that point, no other follower has a more up-to-date log, so the target can win their votes.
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
    /// The read index is the leader's commit index at the time of the request. Before responding, the leader must make
    /// sure that it has not been deposed, because a later leader could have committed more entries. The read therefore
    /// waits for the next round of heartbeats, unless `completes_quorum` shows that no round is needed.
    fn handle_read_index(&mut self, node: &mut Node, from: MemberId, id: ReadId) {
        // A new leader's commit index may be too low to serve as a read index. Its log contains all committed entries,
        // but it learns how far they reach only by committing an entry of its own term.
        let index = node.has_committed_in_term().then_some(node.commit());
        match index {
            Some(index) if self.completes_quorum(node, from) => {
                node.send(from, Body::ReadIndexResponse { id, index });
            }
            _ if self.reads.len() >= node.config.max_pending_reads => return,
            _ => self.reads.push_back(PendingRead { from, id, index, round: self.round.next() }),
        }
        // The follower can serve the read only once it has committed up to the read index. So send it any entries and
        // any new commit index at the end of this turn, instead of holding them back for batching.
        if let Some(progress) = self.followers.get_mut(&from) {
            progress.flush();
        }
    }

    /// Returns whether the leader can answer a `ReadIndex` request from this follower without a round of heartbeats,
    /// because the two of them form a quorum, as in a cluster of three.
    ///
    /// The thesis always requires a round, to prove that no later leader was elected before the read began. Here the
    /// request itself is the proof. The follower was still in this term when it sent the request, which was after its
    /// reads began, and the leader is still in this term now. A later leader needs the vote of one of these two
    /// members, so it cannot have been elected before the reads began.
    ///
    /// The argument also holds during a membership change. The next leader is elected under either the current
    /// membership or the previous one, and the quorums of those two memberships overlap.
    ///
    /// The proof covers only the reads of this request. The leader must not count the request as a response to a round
    /// of heartbeats, because the request may be delayed or duplicated, and the follower may have voted for another
    /// candidate since. If the follower's disk has lost entries, the proof does not hold at all, because the follower
    /// may also have forgotten a vote.
    fn completes_quorum(&self, node: &Node, from: MemberId) -> bool {
        let Some(progress) = self.followers.get(&from) else { return false };
        let is_quorum = node.log().membership().has_quorum(|id| id == node.id || id == from);
        is_quorum && !progress.has_lost_entries()
    }

    /// Answers each pending read for which a quorum has responded to a round of heartbeats that began after the read
    /// (§6.4).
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

/// Returns the followers that have reached `number`, which is a log index or a round of heartbeats. `value` extracts
/// the index or round that a follower has reached.
fn reached<N: Copy + Ord>(
    followers: &BTreeMap<MemberId, Progress>,
    value: fn(&Progress) -> N,
    number: N,
) -> impl Iterator<Item = MemberId> {
    followers.iter().filter(move |(_, progress)| value(progress) >= number).map(|(id, _)| *id)
}
