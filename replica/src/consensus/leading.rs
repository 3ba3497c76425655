//! What a leader does.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use raft_cluster::Pid;

use crate::consensus::handover::Handover;
use crate::consensus::message::{Body, Message};
use crate::consensus::progress::Progress;
use crate::consensus::reads::PendingRead;
use crate::consensus::{Consensus, Role};
use crate::entry::{Command, HardState, LogEntry, Payload, Position, Timestamp};
use crate::membership::Membership;
use crate::rules::Rule;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leader {
    pub(super) peers: BTreeMap<Pid, Progress>,
    /// The index of the leader's first entry.
    pub(super) first: u64,
    /// The last round of heartbeats. An answer to a round confirms that this server led when the round
    /// began.
    pub(super) round: u64,
    pub(super) next_heartbeat: Duration,
    pub(super) reads: VecDeque<PendingRead>,
    pub(super) handover: Option<Handover>,
}

/// Why the membership cannot change now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// This server does not lead, or hands over.
    NotLeader,
    /// The last change, or the first entry of this leader, is not committed yet.
    Uncommitted,
    /// More than one voter would change.
    TooMany,
}

impl Consensus {
    /// Founds a cluster. The founder leads its first term without an election: no other server can.
    pub(crate) fn found(&mut self, membership: Membership, now: Timestamp) {
        debug_assert_eq!((self.state.term, self.log.last().index), (0, 0));
        self.set_state(HardState { term: 1, vote: Some(self.me) });
        self.lead(Payload::Membership(membership.into()), now);
    }

    /// Begins to lead the current term.
    pub(super) fn lead(&mut self, first_entry: Payload, now: Timestamp) {
        self.role = Role::Leader(Leader {
            peers: BTreeMap::new(),
            first: self.log.last().index + 1,
            round: 0,
            next_heartbeat: Duration::ZERO,
            reads: VecDeque::new(),
            handover: None,
        });
        self.leader = Some(self.me);
        self.reads.ask_again();
        let first = self.push(first_entry, now);
        self.meet_members(first);
    }

    /// Adds the members to the followers of this leader, and forgets former members.
    fn meet_members(&mut self, next: u64) {
        let Role::Leader(leader) = &mut self.role else { return };
        let members = &self.log.membership().members;
        leader.peers.retain(|pid, _| members.contains_key(pid));
        for &pid in members.keys().filter(|&&pid| pid != self.me) {
            leader.peers.entry(pid).or_insert_with(|| Progress::new(next, leader.round + 1));
        }
        leader.next_heartbeat = Duration::ZERO;
    }

    fn push(&mut self, payload: Payload, now: Timestamp) -> u64 {
        let at = Position { term: self.state.term, index: self.log.last().index + 1 };
        let time = now.max(self.log.last_time());
        self.log.push(LogEntry { at, time, payload });
        at.index
    }

    /// Returns whether this server accepts commands. A leader that is about to resign does not, so that its
    /// successor has the whole log and wins the election.
    pub(crate) fn accepts_commands(&self) -> bool {
        let will_resign = !self.log.membership().is_voter(self.me)
            || self.writes.stalled() + self.settings.heartbeat >= 2 * self.settings.election;
        !will_resign && matches!(&self.role, Role::Leader(leader) if leader.handover.is_none())
    }

    /// Appends a command to the log. Call this only if the server
    /// [accepts commands](Self::accepts_commands).
    pub(crate) fn propose(&mut self, command: Command, now: Timestamp) {
        self.push(Payload::Command(command), now);
    }

    /// Changes the members. Returns the index of the entry that does.
    pub(crate) fn change_membership(
        &mut self,
        next: Membership,
        now: Timestamp,
    ) -> Result<u64, Obstacle> {
        let Role::Leader(leader) = &self.role else { return Err(Obstacle::NotLeader) };
        if leader.handover.is_some() {
            return Err(Obstacle::NotLeader);
        }
        let is_new = self.commit < leader.first && !Rule::ChangeAfterFirstCommit.is_off();
        let is_changing =
            self.commit < self.log.membership_index() && !Rule::ChangeOneByOne.is_off();
        if is_new || is_changing {
            return Err(Obstacle::Uncommitted);
        }
        if !self.log.membership().is_one_step_to(&next) && !Rule::ChangeOneVoter.is_off() {
            return Err(Obstacle::TooMany);
        }
        let index = self.push(Payload::Membership(next.into()), now);
        self.meet_members(index);
        Ok(index)
    }

    pub(super) fn advance_leader(&mut self, elapsed: Duration) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.next_heartbeat = leader.next_heartbeat.saturating_sub(elapsed);
        for peer in leader.peers.values_mut() {
            if peer.advance(elapsed, &self.settings) {
                peer.note_loss(leader.round + 1);
            }
        }
        leader.handover.take_if(|handover| handover.is_over(elapsed));
        let limit = 2 * self.settings.election;
        let hears = |pid: Pid| {
            pid == self.me || leader.peers.get(&pid).is_some_and(|peer| peer.silence < limit)
        };
        let hears_majority =
            self.log.membership().has_majority(hears) || Rule::CheckQuorum.is_off();
        let can_write = self.writes.stalled() < limit || Rule::CheckDisk.is_off();
        if !hears_majority || !can_write {
            self.resign();
        }
    }

    /// Handles the answer of a follower to an `Append`.
    pub(super) fn note_answer(&mut self, from: Pid, answer: &Body) {
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peers.get_mut(&from) else { return };
        match *answer {
            Body::Appended { round, durable, received } => {
                peer.confirm(round);
                peer.acknowledge(round, durable, received);
                self.commit_counted();
            }
            Body::Diverged { round, hint } => {
                peer.confirm(round);
                let agreement = self.log.agreement(hint).map_or(0, |at| at.index);
                if peer.diverge(round, agreement, leader.round + 1) {
                    leader.next_heartbeat = Duration::ZERO;
                }
            }
            _ => {}
        }
    }

    /// Commits what a majority has on its disks.
    pub(super) fn commit_counted(&mut self) {
        let Role::Leader(leader) = &self.role else { return };
        let own = if Rule::LeaderWritesFirst.is_off() {
            self.log.last().index
        } else {
            self.writes.durable()
        };
        let durable = |pid| {
            let peer = leader.peers.get(&pid).map_or(0, |peer| peer.matched);
            if pid == self.me { own } else { peer }
        };
        let index = self.log.membership().reached_by_majority(durable);
        // An entry of an earlier term can still be replaced, even if a majority has it.
        let is_own = self.log.term(index) == Some(self.state.term) || Rule::CommitOwnTerm.is_off();
        if index <= self.commit || !is_own {
            return;
        }
        self.commit = index;
        let is_changed = self.commit >= self.log.membership_index();
        if is_changed && !self.log.membership().is_voter(self.me) {
            self.resign();
        }
    }

    /// Sends to each follower what it needs.
    pub(super) fn replicate(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        if self.writes.durable() == 0 && !Rule::FoundOnce.is_off() {
            // This founder would forget the cluster if it failed now.
            return;
        }
        let (log, commit, term) = (&self.log, self.commit, self.state.term);
        let is_read_waiting = leader.reads.back().is_some_and(|read| read.round > leader.round);
        let is_round = leader.next_heartbeat.is_zero() || is_read_waiting;
        if is_round {
            leader.round += 1;
            leader.next_heartbeat = self.settings.heartbeat;
        }
        let round = leader.round;
        for (&pid, peer) in &mut leader.peers {
            let mut append = |previous, entries| {
                let body = Body::Append { round, previous, entries, commit };
                self.output.messages.push((pid, Message { term, body }));
            };
            if peer.begins_snapshot(log) {
                self.output.snapshots.push(pid);
            }
            while let Some((previous, entries)) = peer.next_entries(log, commit, &self.settings) {
                append(previous, entries);
            }
            if is_round || peer.must_learn(pid, log, commit) {
                append(peer.heartbeat(log, commit), Vec::new());
            }
        }
        self.hand_over();
        self.confirm_reads();
    }

    /// Notes that a follower has a snapshot up to an index, or that the attempt has failed.
    pub(crate) fn snapshot_ended(&mut self, pid: Pid, received: Option<u64>) {
        let Role::Leader(leader) = &mut self.role else { return };
        if let Some(peer) = leader.peers.get_mut(&pid) {
            peer.snapshot_ended(received, leader.round + 1);
            leader.next_heartbeat = Duration::ZERO;
        }
    }

    /// Returns what this leader knows of its followers.
    pub(crate) fn progress(&self) -> impl Iterator<Item = (Pid, &Progress)> {
        let leader = if let Role::Leader(leader) = &self.role { Some(leader) } else { None };
        leader.into_iter().flat_map(|leader| leader.peers.iter().map(|(pid, peer)| (*pid, peer)))
    }
}
