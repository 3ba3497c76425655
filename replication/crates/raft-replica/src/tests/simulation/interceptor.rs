//! Watches packets as they leave. It drops some kinds, and keeps copies for a later replay.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use raft_cluster::Pid;

use super::Journals;
use crate::consensus::{Body, Round, VoteKind};
use crate::engine::packet::{Content, Packet};
use crate::entry::{LogEntry, Payload};
use crate::membership::Key;

/// How many packets of each kind the interceptor keeps for each receiver.
const MAX_COPIES: usize = 4;

/// The purpose of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    PreVoteRequest,
    VoteRequest,
    PreVote,
    Vote,
    FirstHeartbeat,
    Heartbeat,
    HeartbeatResponse,
    Probe,
    Entries,
    /// Entries with a `Noop`, such as the first one of a leader.
    Noop,
    Membership,
    Acknowledgement,
    Rejection,
    ReadRequest,
    ReadResponse,
    /// A request for another leader or another target.
    Change,
    Chunk,
    ChunkResponse,
    /// Commands, or the opening of a session.
    Proposal,
    /// A part of the join protocol, or an eviction.
    Admission,
    /// The state of a server, for an inquiry or during a shortage.
    Report,
}

impl Kind {
    pub(super) const ALL: [Self; 21] = [
        Self::PreVoteRequest,
        Self::VoteRequest,
        Self::PreVote,
        Self::Vote,
        Self::FirstHeartbeat,
        Self::Heartbeat,
        Self::HeartbeatResponse,
        Self::Probe,
        Self::Entries,
        Self::Noop,
        Self::Membership,
        Self::Acknowledgement,
        Self::Rejection,
        Self::ReadRequest,
        Self::ReadResponse,
        Self::Change,
        Self::Chunk,
        Self::ChunkResponse,
        Self::Proposal,
        Self::Admission,
        Self::Report,
    ];

    fn of(packet: &Packet) -> Option<Self> {
        match &packet.content {
            Content::Raft(message) => Some(Self::of_message(&message.body)),
            Content::SetTarget(_) => Some(Self::Change),
            Content::InstallSnapshot(..) => Some(Self::Chunk),
            Content::InstallSnapshotResponse(..) => Some(Self::ChunkResponse),
            Content::Proposal(_) | Content::Retransmit(_) => Some(Self::Proposal),
            Content::JoinRequest(_) | Content::JoinResponse(_) | Content::Evict(_) => {
                Some(Self::Admission)
            }
            Content::StatusResponse(_) | Content::FreeSpace(_) => Some(Self::Report),
            _ => None,
        }
    }

    fn of_message(body: &Body) -> Self {
        match body {
            Body::RequestVote { kind: VoteKind::PreVote, .. } => Self::PreVoteRequest,
            Body::RequestVote { .. } => Self::VoteRequest,
            Body::RequestVoteResponse { is_granted: false, .. }
            | Body::AppendEntriesRejected { .. }
            | Body::HeartbeatRejected { .. }
            | Body::StaleTerm => Self::Rejection,
            Body::RequestVoteResponse { kind: VoteKind::PreVote, .. } => Self::PreVote,
            Body::RequestVoteResponse { .. } => Self::Vote,
            Body::Heartbeat { round: Round(1), .. } => Self::FirstHeartbeat,
            Body::Heartbeat { .. } => Self::Heartbeat,
            Body::HeartbeatResponse { .. } => Self::HeartbeatResponse,
            Body::AppendEntries { entries, .. } => Self::of_entries(entries),
            Body::AppendEntriesResponse { .. } => Self::Acknowledgement,
            Body::ReadIndex { .. } => Self::ReadRequest,
            Body::ReadIndexResponse { .. } => Self::ReadResponse,
            Body::TransferLeader { .. } | Body::TimeoutNow => Self::Change,
        }
    }

    fn of_entries(entries: &[LogEntry]) -> Self {
        if entries.is_empty() {
            Self::Probe
        } else if entries.iter().any(|entry| matches!(entry.payload, Payload::Membership(_))) {
            Self::Membership
        } else if entries.iter().any(|entry| entry.payload == Payload::Noop) {
            Self::Noop
        } else {
            Self::Entries
        }
    }
}

/// Waits for a kind of packet, and then drops the packets of its sender or its receiver for a
/// while.
#[derive(Debug)]
pub(super) struct Trap {
    pub trigger: Kind,
    pub victim: End,
    pub loss: Loss,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Sender,
    Receiver,
}

/// The packets that a victim loses. The transport does not notice this, and no relay gets around
/// it.
#[derive(Debug)]
pub(super) struct Loss {
    pub kinds: Vec<Kind>,
    /// The victim loses a packet if it is one of these ends.
    pub ends: &'static [End],
    /// The victim still exchanges all packets with this server.
    pub spared: Option<Pid>,
    pub duration: Duration,
}

/// A trap that was triggered.
struct Filter {
    victim: Pid,
    loss: Loss,
    until: Duration,
}

/// A packet as it was sent. The original may or may not have arrived.
#[derive(Clone)]
pub(super) struct Recording {
    pub key: Option<Key>,
    pub packet: Packet,
}

pub(super) struct Interceptor {
    random: Rng,
    trap: Option<Trap>,
    /// The victim of the last trap, once that trap is triggered.
    victim: Option<Pid>,
    filters: Vec<Filter>,
    recordings: BTreeMap<(Pid, Kind), Vec<Recording>>,
}

impl Interceptor {
    pub(super) fn new(random: Rng) -> Self {
        Self { random, trap: None, victim: None, filters: Vec::new(), recordings: BTreeMap::new() }
    }

    /// Replaces the trap.
    pub(super) fn set_trap(&mut self, trap: Trap) {
        self.trap = Some(trap);
        self.victim = None;
    }

    pub(super) fn victim(&self) -> Option<Pid> {
        self.victim
    }

    pub(super) fn add_loss(&mut self, victim: Pid, loss: Loss, now: Duration) {
        // With more victims, there would rarely be a quorum.
        if self.filters.len() == 2 {
            self.filters.remove(0);
        }
        self.filters.push(Filter { victim, until: now + loss.duration, loss });
    }

    /// Returns some packets that were sent to a server, at any time.
    pub(super) fn recordings(&self, to: Pid) -> impl Iterator<Item = &Recording> {
        let own = self.recordings.iter().filter(move |((receiver, _), _)| *receiver == to);
        own.flat_map(|(_, recordings)| recordings)
    }

    /// Handles the packets that are about to leave a server. A trap can spring between any two of
    /// them.
    pub(super) fn intercept(
        &mut self,
        cluster: &Journals,
        pid: Pid,
        packets: &mut Vec<(Pid, Packet)>,
    ) {
        let now = cluster.now();
        self.filters.retain(|filter| now < filter.until);
        packets.retain(|(_, packet)| {
            let Some(kind) = Kind::of(packet).filter(|_| packet.from.pid == pid) else {
                return true;
            };
            self.record(cluster, kind, packet);
            let passes = !self.filters.iter().any(|filter| filter.drops(kind, packet));
            if let Some(trap) = self.trap.take_if(|trap| passes && trap.trigger == kind) {
                let victim = if trap.victim == End::Sender { pid } else { packet.to };
                self.victim = Some(victim);
                self.add_loss(victim, trap.loss, now);
            }
            passes
        });
    }

    /// Keeps packets of all ages: the first place changes with most packets, and each further one
    /// more rarely.
    fn record(&mut self, cluster: &Journals, kind: Kind, packet: &Packet) {
        let recordings = self.recordings.entry((packet.to, kind)).or_default();
        let key = cluster.process(packet.from.pid).and_then(|process| process.key.clone());
        let recording = Recording { key, packet: packet.clone() };
        if recordings.len() < MAX_COPIES {
            recordings.push(recording);
        } else {
            let place = self.random.u32(..).trailing_zeros() as usize / 2;
            recordings[place.min(MAX_COPIES - 1)] = recording;
        }
    }
}

impl Filter {
    fn drops(&self, kind: Kind, packet: &Packet) -> bool {
        let (end, peer) = if packet.from.pid == self.victim {
            (End::Sender, packet.to)
        } else if packet.to == self.victim {
            (End::Receiver, packet.from.pid)
        } else {
            return false;
        };
        let Loss { kinds, ends, spared, .. } = &self.loss;
        ends.contains(&end) && kinds.contains(&kind) && *spared != Some(peer)
    }
}
