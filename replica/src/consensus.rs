//! The Raft protocol, without I/O, clock and threads.
//!
//! The caller passes in messages, elapsed time and ended writes. Then it calls
//! [`output`](Consensus::output), and does what that says. The rules follow Ongaro's thesis and
//! etcd-io/raft. [`Rule`] names them.

mod election;
mod following;
mod handover;
mod leading;
pub(crate) mod log;
pub(crate) mod message;
mod progress;
mod reads;
#[cfg(test)]
pub(crate) mod tests;
mod writes;

use std::time::Duration;

use raft_cluster::Pid;

use crate::consensus::election::Candidate;
use crate::consensus::following::Follower;
use crate::consensus::leading::Leader;
use crate::consensus::log::Log;
use crate::consensus::message::{Body, Message, Sender};
pub(crate) use crate::consensus::progress::Progress;
use crate::consensus::reads::Reads;
use crate::consensus::writes::Writes;
use crate::entry::{HardState, LogEntry, Position};
use crate::rules::Rule;
use crate::status;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Settings {
    /// How often a leader sends a heartbeat.
    pub heartbeat: Duration,
    /// A follower that hears no leader for this time stands for election. Each follower adds a random
    /// time of up to the same length.
    pub election: Duration,
    /// The largest sum of the entries in a message, in bytes. A larger entry travels alone.
    pub append_bytes: usize,
    /// How many bytes of entries a leader sends to a follower before the first acknowledgement. The transport
    /// has room for 1 MiB. It may return more, and then the follower waits for the next heartbeat.
    pub in_flight_bytes: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election: Duration::from_millis(500),
            append_bytes: 256 << 10,
            in_flight_bytes: 1 << 20,
        }
    }
}

/// The part of one server in the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Consensus {
    me: Pid,
    settings: Settings,
    state: HardState,
    log: Log,
    /// All entries up to this index are committed.
    commit: u64,
    role: Role,
    leader: Option<Pid>,
    reads: Reads,
    writes: Writes,
    /// The state has changed since the last write.
    is_state_unwritten: bool,
    /// The first entry that no write has.
    unwritten: u64,
    /// Messages that depend on the next write.
    after_write: Vec<(Pid, Message)>,
    output: Output,
    /// The server takes part in elections.
    can_vote: bool,
    /// The state of the random generator.
    seed: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Role {
    Follower(Follower),
    Candidate(Candidate),
    Leader(Leader),
}

/// What the caller has to do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Output {
    /// Messages to send now.
    pub messages: Vec<(Pid, Message)>,
    pub write: Option<Write>,
    /// Followers that need a snapshot. Call [`Consensus::snapshot_ended`] after each attempt.
    pub snapshots: Vec<Pid>,
}

/// Changes to write to the disk. Writes must end in order. Afterwards call [`Consensus::written`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Write {
    pub number: u64,
    /// The new state, if it has changed.
    pub state: Option<HardState>,
    /// New entries. They replace everything from the index of the first one on.
    pub entries: Vec<LogEntry>,
    /// Messages to send when the write has ended.
    pub then: Vec<(Pid, Message)>,
}

impl Consensus {
    /// Continues from what the disk has. `log` begins after the last snapshot.
    /// `start` is the number of this start of the server, and `seed` is random.
    pub(crate) fn new(
        (me, start): (Pid, u64),
        settings: Settings,
        state: HardState,
        log: Log,
        seed: u64,
    ) -> Self {
        let mut consensus = Self {
            me,
            settings,
            state,
            commit: log.start().index,
            role: Role::Follower(Follower::default()),
            leader: None,
            reads: Reads::new(start),
            writes: Writes::new(log.last().index),
            is_state_unwritten: false,
            unwritten: log.last().index + 1,
            after_write: Vec::new(),
            output: Output::default(),
            can_vote: true,
            log,
            seed,
        };
        // A snapshot can be on the disk before the term of its last entry.
        consensus.follow(state.term.max(consensus.log.last().term), None);
        consensus
    }

    pub(crate) fn term(&self) -> u64 {
        self.state.term
    }

    pub(crate) fn leader(&self) -> Option<Pid> {
        self.leader
    }

    pub(crate) fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    pub(crate) fn role(&self) -> status::Role {
        match self.role {
            Role::Follower(_) => status::Role::Follower,
            Role::Candidate(_) => status::Role::Candidate,
            Role::Leader(_) => status::Role::Leader,
        }
    }

    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    pub(crate) fn commit(&self) -> u64 {
        self.commit
    }

    /// Handles a message. It may be late, repeated or out of order.
    pub(crate) fn receive(&mut self, from: Sender, message: Message) {
        let Message { term, body } = message;
        if let Body::VoteRequest(request) = body {
            return self.answer_candidate(from.pid, request);
        }
        // A follower may not know yet that the leader has become a member.
        let is_from_leader = matches!(body, Body::Append { .. } | Body::StandNow);
        if !is_from_leader && !self.is_member(from) {
            return;
        }
        if term > self.state.term {
            let is_candidate = matches!(self.role, Role::Candidate(_));
            self.follow(term, None);
            if is_candidate {
                self.stand_within(self.settings.election / 4);
            }
        }
        if is_from_leader && term < self.state.term {
            if !Rule::AnswerFormerLeaders.is_off() {
                self.send(from.pid, Body::Outdated);
            }
            return;
        }
        match body {
            Body::ReadRequest { id } => self.answer_read(from.pid, id),
            Body::ReadReply { id, index } => self.reads.answer(id, index),
            Body::TransferRequest { to_pid } => self.begin_handover(to_pid),
            Body::VoteReply(reply) => self.count_vote(from.pid, reply),
            _ if term < self.state.term => {}
            Body::Append { round, previous, entries, commit } => {
                self.hear_leader(from.pid);
                self.append(from.pid, (round, commit), previous, entries);
            }
            Body::StandNow => self.stand_for_transfer(),
            answer => self.note_answer(from.pid, &answer),
        }
    }

    /// Lets time pass. After a pause of the process, pass a short time: the messages that have
    /// arrived meanwhile come first.
    pub(crate) fn advance(&mut self, elapsed: Duration) {
        self.writes.advance(elapsed);
        self.reads.advance(elapsed);
        match &mut self.role {
            Role::Follower(follower) => {
                follower.silence += elapsed;
                follower.patience = follower.patience.saturating_sub(elapsed);
                if follower.patience.is_zero() {
                    self.stand();
                }
            }
            Role::Candidate(candidate) => {
                candidate.patience = candidate.patience.saturating_sub(elapsed);
                if candidate.patience.is_zero() {
                    self.stand();
                }
            }
            Role::Leader(_) => self.advance_leader(elapsed),
        }
    }

    /// Returns when [`advance`](Self::advance) has something to do.
    pub(crate) fn next_timeout(&self) -> Duration {
        match &self.role {
            Role::Follower(follower) => follower.patience,
            Role::Candidate(candidate) => candidate.patience,
            // A founder sends nothing before its first write has ended.
            Role::Leader(_) if self.writes.durable() == 0 => self.settings.heartbeat,
            Role::Leader(leader) => leader.next_heartbeat,
        }
    }

    /// Notes that all writes up to this number have ended.
    pub(crate) fn written(&mut self, number: u64) {
        self.writes.end(number);
        match &self.role {
            Role::Follower(_) => {}
            Role::Candidate(_) => self.count_own_vote(),
            Role::Leader(_) => self.commit_counted(),
        }
    }

    /// Notes that the transport has reported a server as down, or returned a message to it.
    pub(crate) fn disconnected(&mut self, pid: Pid) {
        match &mut self.role {
            Role::Leader(leader) => {
                if let Some(peer) = leader.peers.get_mut(&pid) {
                    peer.note_loss(leader.round + 1);
                }
            }
            Role::Follower(_) if self.leader == Some(pid) => {
                self.leader = None;
                self.stand_within(self.settings.election / 4);
            }
            _ => {}
        }
    }

    /// Returns what has to be done since the last call.
    pub(crate) fn output(&mut self) -> Output {
        self.request_read();
        self.replicate();
        let mut output = std::mem::take(&mut self.output);
        let state = std::mem::take(&mut self.is_state_unwritten).then_some(self.state);
        let last = self.log.last().index;
        if state.is_some() || self.unwritten <= last || !self.after_write.is_empty() {
            let entries = self.log.from(self.unwritten).cloned().collect();
            let then = std::mem::take(&mut self.after_write);
            let number = self.writes.begin(last);
            output.write = Some(Write { number, state, entries, then });
            self.unwritten = last + 1;
        }
        output
    }

    /// Forgets entries that a snapshot has, as long as the log is larger than `keep` bytes. The others
    /// help followers that are slightly behind.
    pub(crate) fn compact(&mut self, to: u64, keep: usize) {
        self.log.compact(to.min(self.commit), keep);
    }

    /// Returns whether the log lacks the last entry of a snapshot.
    pub(crate) fn needs(&self, snapshot: Position) -> bool {
        snapshot.index > self.commit && self.log.term(snapshot.index) != Some(snapshot.term)
    }

    /// Replaces the log by an empty one after a snapshot that this server [needs](Self::needs). The disk
    /// must have both already.
    pub(crate) fn install(&mut self, log: Log) {
        self.commit = log.start().index;
        self.unwritten = self.commit + 1;
        self.writes.reset(self.commit);
        self.log = log;
        self.step_down(self.log.start().term);
    }

    /// Becomes a follower in this term or a later one.
    pub(crate) fn step_down(&mut self, term: u64) {
        let term = self.state.term.max(term);
        self.follow(term, self.leader.filter(|_| term == self.state.term && !self.is_leader()));
    }

    /// Sets whether this server takes part in elections. It must not while it lacks entries that it has
    /// acknowledged.
    pub(crate) fn allow_votes(&mut self, can_vote: bool) {
        self.can_vote = can_vote;
    }

    /// Asks for a write, although nothing has changed.
    pub(crate) fn force_write(&mut self) {
        self.is_state_unwritten = true;
    }

    /// Returns whether the log on the disk has an entry.
    pub(crate) fn has_on_disk(&self, at: Position) -> bool {
        let is_same = at.index <= self.commit || self.log.term(at.index) == Some(at.term);
        is_same && at.index <= self.writes.durable()
    }

    /// Returns how long no write has ended although one is under way.
    pub(crate) fn disk_stalled(&self) -> Duration {
        self.writes.stalled()
    }

    fn is_member(&self, sender: Sender) -> bool {
        let member = self.log.membership().members.get(&sender.pid);
        member.is_some_and(|member| member.disk == sender.disk || Rule::CheckDisks.is_off())
    }

    fn send(&mut self, to: Pid, body: Body) {
        self.output.messages.push((to, Message { term: self.state.term, body }));
    }

    /// Sends a message after the next write.
    fn send_after_write(&mut self, to: Pid, body: Body) {
        self.after_write.push((to, Message { term: self.state.term, body }));
    }

    /// Returns a random time below a limit.
    fn random(&mut self, limit: Duration) -> Duration {
        let mut random = fastrand::Rng::with_seed(self.seed);
        self.seed = random.u64(..);
        limit.mul_f64(random.f64())
    }
}
