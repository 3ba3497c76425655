//! Everything that a server decides, without I/O, clock and threads.
//!
//! The caller passes in packets, commands, elapsed time and finished jobs. Then it calls
//! [`output`](Engine::output), sends the packets, and passes the jobs on.

mod accepted;
mod addresses;
pub(crate) mod changes;
mod clock;
mod compaction;
mod comparison;
mod founding;
mod installation;
pub(crate) mod jobs;
pub(crate) mod packet;
mod proposals;
mod recovery;
mod report;
pub(crate) mod routes;
#[cfg(test)]
mod tests;
pub(crate) mod transfers;
mod turn;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use raft_cluster::Pid;

use crate::consensus::message::{Body, Message, Sender};
use crate::consensus::{self, Consensus};
use crate::engine::accepted::Accepted;
use crate::engine::addresses::Addresses;
use crate::engine::changes::Reconfiguration;
use crate::engine::clock::Clock;
use crate::engine::comparison::Comparison;
use crate::engine::founding::Newcomer;
use crate::engine::jobs::{ApplyJob, LogJob, SnapshotJob};
use crate::engine::packet::{Content, Packet};
use crate::engine::proposals::Proposals;
use crate::engine::recovery::Recovery;
use crate::engine::report::Stalls;
use crate::engine::routes::Routes;
use crate::engine::transfers::Transfers;
use crate::engine::turn::{empty_log, log_after};
use crate::entry::{Position, SessionId, Timestamp};
use crate::membership::{Address, ClusterId, DiskId};
use crate::rules::Rule;
use crate::storage::Recovered;

/// The engine has a turn at least this often.
const LONGEST_WAIT: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    pub consensus: consensus::Settings,
    pub log: LogLimits,
    pub is_join_only: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct LogLimits {
    /// A server takes a snapshot after this many bytes of entries. If its last snapshot was larger than
    /// four times as much, it waits for a quarter of that size.
    pub snapshot_after: usize,
    /// How many bytes of entries stay in memory after a snapshot, for followers that are slightly
    /// behind.
    pub keep: usize,
    /// How many bytes of a snapshot travel in one message.
    pub chunk: u64,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self { snapshot_after: 64 << 20, keep: 16 << 20, chunk: 256 << 10 }
    }
}

/// Why a server does not belong to its cluster any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Exclusion {
    #[error(
        "the cluster knows this server with another data folder; replace it by one with a new pid"
    )]
    Replaced,
    #[error("the server was removed from the cluster")]
    Removed,
    #[error(
        "the data folder belongs to another cluster than most servers in the configuration; check its path"
    )]
    OtherCluster,
    #[error("the data folder is an old copy; replace the server by one with a new pid")]
    SetBack,
}

/// What the caller has to do. Each list is in order.
#[derive(Debug, Default)]
pub(crate) struct Output {
    pub packets: Vec<(Pid, Packet)>,
    pub log: Vec<LogJob>,
    pub apply: Vec<ApplyJob>,
    pub snapshots: Vec<SnapshotJob>,
    /// Where the servers are found, if that has changed.
    pub addresses: Option<BTreeMap<Pid, Address>>,
    /// Servers that have responded differently than this one, and the entries.
    pub differences: Vec<(Pid, RangeInclusive<u64>)>,
}

#[derive(Debug)]
pub(crate) struct Engine {
    me: Sender,
    limits: LogLimits,
    /// The cluster that this server belongs to.
    cluster: Option<ClusterId>,
    /// `Some` as long as this server belongs to no cluster.
    newcomer: Option<Newcomer>,
    /// This process has founded the cluster.
    is_founder: bool,
    /// The servers that wait to be added to the cluster, and the time since each has said so.
    newcomers: BTreeMap<Pid, (DiskId, Duration)>,
    /// A change that the application has asked for.
    reconfiguration: Option<Reconfiguration>,
    /// `Some` as long as the disk lacks entries that this server had acknowledged.
    recovery: Option<Recovery>,
    /// For each server that has lost entries: its start, and the read that confirms this leader.
    losses: BTreeMap<Pid, (u64, u64)>,
    is_join_only: bool,
    /// How long this server has had no leader.
    loneliness: Duration,
    /// This server led in the last turn.
    has_led: bool,
    /// Why this server does not belong to the cluster any more.
    exclusion: Option<Exclusion>,
    addresses: Addresses,
    /// The servers that belong to other clusters.
    strangers: BTreeSet<Pid>,
    /// The data folders of the leaders and candidates that have addressed this server.
    callers: BTreeMap<Pid, DiskId>,
    consensus: Consensus,
    proposals: Proposals,
    accepted: Accepted,
    transfers: Transfers,
    routes: Routes,
    comparison: Comparison,
    /// All entries up to this index were passed to the state machine.
    handed: u64,
    applied: u64,
    /// The latest snapshot and its size in bytes.
    snapshot: Option<(Position, u64)>,
    /// The bytes of the entries since the last snapshot.
    since_snapshot: usize,
    is_capturing: bool,
    /// The latest snapshot could not be sent, so the server needs a new one.
    is_snapshot_damaged: bool,
    /// How long a full log or a follower has waited for a snapshot of this server.
    snapshot_awaited: Duration,
    stalls: Stalls,
    /// When the server may take a snapshot again.
    next_capture: Duration,
    /// A snapshot from the leader replaces the log. Until then, the consensus must not change.
    is_installing: bool,
    clock: Clock,
    seed: u64,
    output: Output,
}

impl Engine {
    /// `listed` are the servers in the configuration. `seed` is random.
    pub(crate) fn new(
        pid: Pid,
        recovered: Recovered,
        listed: BTreeMap<Pid, Address>,
        settings: Settings,
        seed: u64,
    ) -> Self {
        let Recovered { disk, start, state, snapshot, entries, has_lost_entries, .. } = recovered;
        let me = Sender { pid, disk };
        let begin = snapshot.as_ref().map_or_else(empty_log, |(header, _)| log_after(header));
        let log = entries.into_iter().fold(begin, |mut log, entry| {
            log.push(entry);
            log
        });
        let membership = log.membership();
        let cluster = (!membership.members.is_empty()).then_some(membership.cluster);
        let pids = listed.keys().copied().collect();
        let addresses = Addresses::new(listed, membership, log.membership_index());
        let handed = log.start().index;
        // An old copy of the folder repeats `start`, so the session also has a random part.
        let mut proposals = Proposals::new(SessionId { disk, start: start << 32 | seed >> 32 });
        if let Some((header, _)) = &snapshot {
            proposals.install(&header.sessions);
        }
        let mut output = Output::default();
        output.apply.extend(snapshot.iter().map(|(header, _)| ApplyJob::Restore(header.at)));
        let consensus = Consensus::new((me.pid, start), settings.consensus, state, log, seed);
        Self {
            me,
            limits: settings.log,
            cluster,
            newcomer: cluster.is_none().then(|| Newcomer::new(me, pids)),
            addresses,
            is_founder: false,
            newcomers: BTreeMap::new(),
            reconfiguration: None,
            recovery: has_lost_entries.then(|| Recovery::new(start)),
            losses: BTreeMap::new(),
            is_join_only: settings.is_join_only,
            loneliness: Duration::ZERO,
            has_led: false,
            exclusion: None,
            strangers: BTreeSet::new(),
            callers: BTreeMap::new(),
            consensus,
            proposals,
            accepted: Accepted::default(),
            transfers: Transfers::default(),
            routes: Routes::default(),
            comparison: Comparison::default(),
            handed,
            applied: 0,
            snapshot: snapshot.map(|(header, size)| (header.at, size)),
            since_snapshot: 0,
            is_capturing: false,
            is_snapshot_damaged: false,
            snapshot_awaited: Duration::ZERO,
            stalls: Stalls::default(),
            next_capture: Duration::ZERO,
            is_installing: false,
            clock: Clock::default(),
            seed,
            output,
        }
    }

    /// Proposes a command. Its number is one more than that of the command before.
    pub(crate) fn propose(&mut self, command: Bytes) {
        self.proposals.push(command);
    }

    pub(crate) fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// Begins a read, and returns its number. [`Consensus::answered_read`] has the answer later.
    pub(crate) fn begin_read(&mut self) -> u64 {
        self.consensus.begin_read()
    }

    pub(crate) fn transfer_leadership(&mut self, to: Pid) {
        self.consensus.transfer(to);
    }

    /// Lets time pass: see [`Consensus::advance`]. `now` is the wall clock. It may jump.
    pub(crate) fn advance(&mut self, elapsed: Duration, now: Timestamp) {
        self.clock.advance(elapsed, now, self.consensus.log().last_time());
        // After a pause of the process, the messages that have arrived meanwhile come first.
        let elapsed = elapsed.min(2 * LONGEST_WAIT);
        if !self.is_installing {
            self.consensus.allow_votes(self.can_vote());
            self.consensus.advance(elapsed);
        }
        self.advance_compaction(elapsed);
        self.advance_stalls(elapsed);
        self.proposals.advance(elapsed);
        self.routes.advance(elapsed);
        self.comparison.advance(elapsed);
        for pid in self.transfers.advance(elapsed) {
            self.consensus.snapshot_ended(pid, None);
        }
        self.loneliness += elapsed;
        self.advance_changes(elapsed);
        self.advance_recovery(elapsed);
        if let Some(newcomer) = &mut self.newcomer {
            newcomer.advance(elapsed);
        }
    }

    /// Notes that this server and a peer hear each other.
    pub(crate) fn connected(&mut self, pid: Pid) {
        self.routes.connect(pid);
    }

    /// Notes that a peer is down, or that the two servers do not hear each other.
    pub(crate) fn disconnected(&mut self, pid: Pid) {
        self.routes.disconnect(pid);
        if self.routes.reaches(pid) {
            return self.returned(pid);
        }
        self.consensus.disconnected(pid);
        if self.transfers.end(pid) {
            self.consensus.snapshot_ended(pid, None);
        }
    }

    /// Notes that a packet to a peer was returned.
    pub(crate) fn returned(&mut self, pid: Pid) {
        if self.consensus.is_leader() {
            self.consensus.disconnected(pid);
            self.transfers.note_lost(pid);
        } else if self.consensus.leader() == Some(pid) {
            self.proposals.note_lost();
        }
    }

    /// Returns when [`advance`](Self::advance) has something to do.
    pub(crate) fn next_timeout(&self) -> Duration {
        if self.is_installing {
            return LONGEST_WAIT;
        }
        self.consensus.next_timeout().min(LONGEST_WAIT)
    }

    /// Returns the server that should lead when this leader stops.
    pub(crate) fn successor(&self) -> Option<Pid> {
        self.consensus.successor()
    }

    /// Handles a packet that has come from `neighbor`. It may be late, repeated or out of order.
    pub(crate) fn receive(&mut self, neighbor: Pid, packet: Packet) {
        self.routes.learn(&packet, neighbor);
        if packet.to.pid != self.me.pid {
            return self.forward(packet);
        }
        let Packet { cluster, from, to, content, .. } = packet;
        if cluster.zip(self.cluster).is_some_and(|(other, own)| other != own) {
            return self.meet_stranger(from.pid, &content);
        }
        self.strangers.remove(&from.pid);
        if to.disk.is_some_and(|disk| disk != self.me.disk) && !Rule::RefuseOtherDisks.is_off() {
            // A sender that is behind can still know a former server with this pid.
            let is_from_leader = matches!(content, Content::Consensus(Message { term, body: Body::Append { .. } })
                if term >= self.consensus.term());
            if self.cluster.is_none() || is_from_leader && self.consensus.leader().is_none() {
                self.exclusion = Some(Exclusion::Replaced);
            }
            return;
        }
        if neighbor == from.pid {
            self.introduce(from, &content);
        }
        if let Content::Greeting(greeting) = content {
            return self.meet(from, greeting);
        }
        if self.cluster.is_none() {
            if cluster.is_none() || to.disk.is_none() {
                return;
            }
            // The cluster knows this very data folder, so this server is a member.
            (self.cluster, self.newcomer) = (cluster, None);
        }
        self.receive_content(from, content);
    }

    fn receive_content(&mut self, from: Sender, content: Content) {
        match content {
            Content::Greeting(_) => {}
            Content::Consensus(message) => {
                if let Body::Append { .. } | Body::VoteRequest(_) = message.body {
                    self.callers.insert(from.pid, from.disk);
                }
                let has_room = match &message.body {
                    // The leader sends the entries again when this server has room.
                    Body::Append { entries, .. } => entries.is_empty() || !self.is_behind(),
                    Body::StandNow => !self.is_log_full(),
                    _ => true,
                };
                if has_room && !self.is_installing {
                    self.consensus.allow_votes(self.can_vote());
                    self.consensus.receive(from, message);
                }
            }
            Content::Commands(commands) => {
                if self.consensus.accepts_commands() && !self.is_log_full() {
                    self.append(commands);
                }
            }
            Content::Target(request) => self.take_target(request),
            Content::AmIRemoved => self.answer_loneliness(from),
            Content::Removed { index } => self.note_removal(index),
            Content::Lost { start } => self.answer_loss(from.pid, start),
            Content::Regain { start, last } => self.take_answer(start, last),
            Content::Checksums { latest } => self.compare(from.pid, &latest),
            Content::Offer { snapshot, size } => self.answer_offer(from.pid, snapshot, size),
            Content::Chunk { snapshot, offset, data } => {
                if !self.is_restoring() {
                    let from = from.pid;
                    self.output.snapshots.push(SnapshotJob::Add { from, snapshot, offset, data });
                }
            }
            Content::Rejected { snapshot } => self.abandon_transfer(from.pid, snapshot),
            Content::Received { snapshot, offset } => {
                if self.transfers.confirm(from.pid, snapshot, offset) {
                    self.consensus.snapshot_ended(from.pid, Some(snapshot.index));
                }
            }
        }
    }
}
