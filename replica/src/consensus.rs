//! The Raft protocol, without I/O, clock and threads.
//!
//! The caller passes in messages, elapsed time and completed writes. Then it calls
//! [`poll_output`](Raft::poll_output), sends the messages and starts the write. The rules and their names follow
//! Ongaro's thesis and etcd-io/raft.
//!
//! Each role is a type that works on the shared [`Node`]. [`Raft`] dispatches to the roles, and switches between them.
//!
//! The protocol is safe under any loss, reordering and duplication. It is efficient if `AppendEntries` messages arrive
//! in order. All other messages may overtake them.

mod candidate;
mod config;
mod election;
mod follower;
mod leader;
mod log;
mod message;
mod node;
mod progress;
mod reads;
#[cfg(test)]
mod tests;
mod thrift;
mod timer;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use self::candidate::Candidate;
pub(crate) use self::config::Config;
use self::follower::Follower;
use self::leader::Leader;
pub(crate) use self::log::Log;
#[cfg(test)]
pub(crate) use self::message::ReadId;
pub(crate) use self::message::{Body, Message, Nonce, VoteKind};
use self::message::{MAX_NUMBER, MAX_TERM_STEP};
use self::node::Node;
pub(crate) use self::progress::Progress;
use self::timer::ElectionTimer;
pub(crate) use self::writes::Write;
use crate::entry::{HardState, Payload, Timestamp};
use crate::id::{LogId, MemberId};
use crate::membership::Membership;

/// The part of one member in the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Raft {
    node: Node,
    role: Role,
    timer: ElectionTimer,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Role {
    Follower(Follower),
    Candidate(Candidate),
    Leader(Leader),
}

/// The work that the caller has to do.
#[derive(Debug)]
pub(crate) struct Output {
    /// Messages to send now.
    pub messages: Vec<(MemberId, Message)>,
    pub write: Option<Write>,
}

impl Raft {
    /// Continues from the contents of the disk. `seed` must be random, and differ for each process.
    pub(crate) fn new(id: MemberId, config: Config, state: HardState, log: Log, seed: u64) -> Self {
        let timer = ElectionTimer::new(config.election_timeout, seed);
        let node = Node::new(id, config, state, log, Nonce(seed));
        let mut raft = Self { node, role: Role::Follower(Follower::default()), timer };
        // A snapshot can reach the disk before the term of its last entry.
        raft.become_follower(raft.log().last().term);
        raft
    }

    /// Starts a cluster. This member leads the first term without an election, since no other one has a log.
    pub(crate) fn bootstrap(&mut self, membership: Membership, now: Timestamp) {
        debug_assert_eq!(self.log().last().index, 0);
        self.node.state = HardState { term: self.term() + 1, vote: Some(self.id()) };
        self.become_leader(Payload::Membership(membership.into()), now);
    }

    pub(crate) fn id(&self) -> MemberId {
        self.node.id
    }

    pub(crate) fn term(&self) -> u64 {
        self.node.state.term
    }

    pub(crate) fn leader(&self) -> Option<MemberId> {
        match &self.role {
            Role::Follower(follower) => follower.leader(),
            Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.id()),
        }
    }

    pub(crate) fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    pub(crate) fn is_candidate(&self) -> bool {
        matches!(self.role, Role::Candidate(_))
    }

    pub(crate) fn log(&self) -> &Log {
        &self.node.log
    }

    pub(crate) fn commit(&self) -> u64 {
        self.node.commit
    }

    /// Returns the index of the last entry on this member's disk.
    pub(crate) fn durable(&self) -> u64 {
        self.node.writes.durable()
    }

    /// Returns how long no write has completed although one is in flight.
    pub(crate) fn disk_stalled_for(&self) -> Duration {
        self.node.writes.stalled_for()
    }

    /// Returns the last membership that is known to be committed. Only the last one of a log can be uncommitted.
    pub(crate) fn committed_membership(&self) -> &Arc<Membership> {
        let before_last = self.log().membership_index().saturating_sub(1);
        // A restore writes its membership to the disk of the only voter.
        let restored = self.log().membership().origin.index;
        self.log().membership_at(self.commit().max(before_last).max(restored))
    }

    /// Returns whether this member has committed an entry of this term, and has reached its leader's commit index.
    pub(crate) fn is_caught_up(&self) -> bool {
        let has_reached_leader = match &self.role {
            Role::Follower(follower) => (1..=self.commit()).contains(&follower.leader_commit()),
            Role::Candidate(_) => false,
            Role::Leader(_) => true,
        };
        has_reached_leader && self.node.has_committed_in_term()
    }

    /// Handles a message. It may be late, repeated or out of order. An invalid message is dropped.
    pub(crate) fn handle_message(&mut self, from: MemberId, message: Message) {
        if !self.admits(from, &message) {
            return;
        }
        let Message { term, body } = message;
        if term > self.term() + MAX_TERM_STEP {
            // No message may use up the terms. But a member that is really so far behind must catch up.
            if self.leader().is_none() {
                self.become_follower(self.term() + MAX_TERM_STEP);
            }
            return;
        }
        if term > self.term() && !matches!(body, Body::RequestVote { .. }) {
            self.become_follower(term);
        }
        match body {
            Body::RequestVote { kind, last, nonce } => {
                self.handle_request_vote(from, term, kind, last, nonce);
            }
            Body::RequestVoteResponse { kind, term, nonce, is_granted }
                if (term, nonce) == (self.term(), self.node.nonce) =>
            {
                if is_granted {
                    self.handle_vote(from, kind);
                } else {
                    self.handle_refusal();
                }
            }
            Body::ReadIndexResponse { id, index } => self.node.reads.confirm(id, index),
            _ if body.is_from_leader() => self.handle_leader_message(from, term, body),
            _ if term < self.term() => {}
            _ => self.with_leader(|leader, node| leader.handle_message(node, from, &body)),
        }
    }

    /// Lets time pass. Call this at the start of each turn, and at least once per heartbeat interval.
    pub(crate) fn tick(&mut self, elapsed: Duration) {
        self.node.writes.tick(elapsed);
        self.node.reads.tick(elapsed, self.node.config.election_timeout);
        if let Role::Follower(follower) = &mut self.role {
            follower.tick(elapsed);
        }
        if self.is_leader() {
            self.with_leader(|leader, node| leader.tick(node, elapsed));
        } else if self.timer.tick(elapsed) {
            self.handle_election_timeout();
        }
    }

    /// Notes that all writes up to this number are durable.
    pub(crate) fn handle_written(&mut self, number: u64) {
        let was_state_durable = self.node.is_state_durable();
        self.node.writes.complete(number);
        if !was_state_durable {
            // The time for the disk does not count against the election.
            self.timer.reset();
            self.tally_votes();
        }
        self.with_leader(Leader::advance_commit);
    }

    /// Notes that the transport reports a peer as down. Its followers campaign without waiting for the timeout.
    pub(crate) fn handle_peer_down(&mut self, id: MemberId) {
        match &self.role {
            Role::Follower(follower) if follower.leader() == Some(id) => {
                self.become_follower(self.term());
                self.timer.shorten();
            }
            _ => self.handle_loss(id),
        }
    }

    /// Notes that the transport has returned a packet for a peer.
    pub(crate) fn handle_loss(&mut self, id: MemberId) {
        self.with_leader(|leader, _| leader.handle_loss(id));
    }

    /// Returns when [`tick`](Self::tick) has something to do.
    pub(crate) fn poll_timeout(&self) -> Duration {
        if self.is_bootstrapping() {
            return self.node.config.heartbeat_interval();
        }
        self.as_leader().map_or(self.timer.remaining(), Leader::poll_timeout)
    }

    /// Returns the work that has arisen since the last call.
    pub(crate) fn poll_output(&mut self) -> Output {
        if let Some(leader) = self.leader().filter(|_| !self.is_bootstrapping()) {
            if let Some(id) = self.node.reads.poll_request() {
                self.send_to_leader(leader, Body::ReadIndex { id });
            }
            self.with_leader(Leader::send_messages);
        }
        let write = self.node.writes.poll(self.node.state, &self.node.log);
        Output { messages: self.node.take_messages(), write }
    }

    /// Returns whether this member leads, and is not about to step down.
    pub(crate) fn accepts_proposals(&self) -> bool {
        self.as_leader().is_some_and(|leader| leader.accepts_proposals(&self.node))
    }

    /// Appends an entry, and returns its index. The member must [accept proposals](Self::accepts_proposals).
    pub(crate) fn propose(&mut self, payload: Payload, now: Timestamp) -> u64 {
        debug_assert!(self.is_leader() && !matches!(payload, Payload::Membership(_)));
        self.node.append(payload, now)
    }

    /// Returns whether this leader has committed the last change (Ongaro's thesis, §4.1) and an entry of its own.
    /// Without the latter, a change of an earlier leader could still win (Ongaro on raft-dev, July 2015).
    pub(crate) fn can_change_membership(&self) -> bool {
        self.accepts_proposals() && self.node.is_membership_settled()
    }

    /// Appends a membership, and returns its index. Refuses to change several voters, or to remove the last one.
    pub(crate) fn change_membership(&mut self, next: Membership, now: Timestamp) -> Option<u64> {
        let is_valid =
            self.log().membership().is_single_change_to(&next) && next.voters().next().is_some();
        if !is_valid || !self.can_change_membership() {
            return None;
        }
        let index = self.node.append(Payload::Membership(next.into()), now);
        self.with_leader(|leader, node| leader.track_members(node));
        Some(index)
    }

    /// Begins a linearizable read, and returns its number. The first one is 1.
    pub(crate) fn read_index(&mut self) -> u64 {
        self.node.reads.begin()
    }

    /// Returns the number of the last confirmed read, and the index that it and all earlier reads must see.
    pub(crate) fn confirmed_read(&self) -> (u64, u64) {
        self.node.reads.confirmed()
    }

    /// Asks the leader to transfer its leadership. If the transfer times out, the leader continues.
    pub(crate) fn transfer_leadership(&mut self, to: MemberId) {
        if let Some(leader) = self.leader() {
            self.send_to_leader(leader, Body::TransferLeader { to });
        }
    }

    /// Returns the voter that should lead when this leader stops.
    pub(crate) fn successor(&self) -> Option<MemberId> {
        self.successor_among(|_| true)
    }

    /// Returns the best successor of this leader among the members that satisfy a condition.
    pub(crate) fn successor_among(
        &self,
        is_suitable: impl Fn(MemberId) -> bool,
    ) -> Option<MemberId> {
        self.as_leader()?.successor(&self.node, is_suitable)
    }

    /// Returns the progress of each follower, if this member leads.
    pub(crate) fn progress(&self) -> impl Iterator<Item = (MemberId, &Progress)> {
        self.as_leader().into_iter().flat_map(Leader::progress)
    }

    /// Notes that a follower has installed a snapshot up to an index.
    pub(crate) fn handle_snapshot_sent(&mut self, id: MemberId, index: u64) {
        self.with_leader(|leader, node| leader.handle_snapshot_sent(id, index.min(node.commit)));
    }

    /// Returns whether the last entry of a snapshot is valid, and missing from the log.
    pub(crate) fn needs_snapshot(&self, last: LogId) -> bool {
        let is_valid = last.index <= MAX_NUMBER && last.term <= self.term() + MAX_TERM_STEP;
        is_valid && last.index > self.commit() && !self.log().matches(last)
    }

    /// Replaces the log by the empty one after a durable snapshot (Ongaro's thesis, §5.1).
    ///
    /// A log that has the snapshot's last entry stays, since this member may have acknowledged later entries.
    pub(crate) fn install_snapshot(&mut self, log: Log) {
        let last = log.start();
        if last.term > self.term() || !matches!(self.role, Role::Follower(_)) {
            self.become_follower(last.term);
        }
        if !self.log().matches(last) {
            self.node.writes.restore(last.index);
            self.node.log = log;
        }
        self.node.commit_to(last.index);
    }

    /// Drops entries that a snapshot has, while the log is larger than `keep_bytes`. The rest serves slow followers.
    pub(crate) fn compact(&mut self, to: u64, keep_bytes: usize) {
        // Entries that the leader has only held back must not cost a follower a snapshot.
        self.with_leader(Leader::flush);
        let to = to.min(self.commit()).min(self.node.writes.submitted());
        self.node.log.compact(to, keep_bytes);
    }

    /// Returns whether a crash would make this member forget the cluster that it has started. It must stay silent,
    /// or it could lead the first term twice.
    fn is_bootstrapping(&self) -> bool {
        self.is_leader() && self.durable() == 0
    }

    fn admits(&self, from: MemberId, message: &Message) -> bool {
        // This log may lack the entry that added a leader or a candidate (Ongaro's thesis, §4.1).
        let may_send = message.body.is_from_leader()
            || matches!(message.body, Body::RequestVote { .. })
            || self.log().membership().members.contains_key(&from);
        may_send && from != self.id() && message.is_valid() && !self.is_bootstrapping()
    }

    fn handle_leader_message(&mut self, from: MemberId, term: u64, body: Body) {
        if term < self.term() {
            return self.node.send(from, Body::StaleTerm);
        }
        match self.leader() {
            // A term has only one leader.
            Some(leader) if leader != from => return,
            Some(_) => {}
            None => {
                self.role = Role::Follower(Follower::of(from));
                self.node.reads.retry();
            }
        }
        self.timer.handle_leader();
        if body == Body::TimeoutNow {
            self.campaign(VoteKind::Transfer);
        } else if let Role::Follower(follower) = &mut self.role {
            follower.handle_message(&mut self.node, from, body);
        }
    }

    fn send_to_leader(&mut self, to: MemberId, body: Body) {
        if to == self.id() {
            self.with_leader(|leader, node| leader.handle_message(node, to, &body));
        } else {
            self.node.send(to, body);
        }
    }

    fn as_leader(&self) -> Option<&Leader> {
        if let Role::Leader(leader) = &self.role { Some(leader) } else { None }
    }

    /// Runs an action if this member is an established leader. Steps down if it can no longer lead afterwards.
    fn with_leader(&mut self, action: impl FnOnce(&mut Leader, &mut Node)) {
        if self.is_bootstrapping() {
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        action(leader, &mut self.node);
        if leader.must_step_down(&self.node) {
            if let Some(successor) = self.successor() {
                self.node.send(successor, Body::TimeoutNow);
            }
            self.become_follower(self.term());
        }
    }
}
