//! The packets between servers. In every version of the protocol, they begin like this:
//!
//! | byte | content |
//! |---|---|
//! | 0 | `M` |
//! | 1, 2 | the oldest and the newest version that the sender speaks |
//! | 3 | the version of the rest. In version 1, that is an [encoded](encoding) [`Packet`] |

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use crate::consensus::{Body, Message};
use crate::encoding::{self, Malformed, Slice};
use crate::entry::{CommandBatch, OpenSession};
use crate::id::{ClusterId, Index, MachineKind, MemberId, SessionId, SnapshotId, Term};
use crate::machine::{Checksum, Deadline};
use crate::membership::{Key, Servers};
use crate::status::ServerReport;
use crate::timestamp::Timestamp;

const MAGIC: u8 = b'M';
const VERSION: u8 = 1;
const PREFIX: [u8; 4] = [MAGIC, Versions::OWN.oldest, Versions::OWN.newest, VERSION];

/// The versions of the protocol that a server speaks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Versions {
    pub oldest: u8,
    pub newest: u8,
}

impl Versions {
    pub(super) const OWN: Self = Self { oldest: VERSION, newest: VERSION };

    /// Returns the versions that a packet announces. A packet without the prefix, as sent before the first release,
    /// counts as version 0.
    pub(super) fn of_sender(packet: &[u8]) -> Self {
        match *packet {
            [MAGIC, oldest, newest, ..] => Self { oldest, newest },
            _ => Self { oldest: 0, newest: 0 },
        }
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self.oldest.max(other.oldest) <= self.newest.min(other.newest)
    }
}

/// A message from one server to another. The network may lose, delay, duplicate or reorder packets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Packet {
    /// The cluster of the sender, or `None` if it belongs to none.
    pub cluster: Option<ClusterId>,
    pub from: PeerIdentity,
    pub to: Pid,
    /// The member that the packet is for. It is `None` only in a join request, which is for whichever member runs at
    /// the pid `to`.
    pub to_member: Option<MemberId>,
    pub clock: ClockReading,
    /// The last entry that the sender applied.
    pub applied: Index,
    /// The last command that the sender's state machine completed. Unlike `applied`, it advances within a long batch.
    pub progress: Index,
    /// How well the sender could lead.
    pub fitness: Fitness,
    /// The members that the sender is not directly connected to.
    pub unlinked: Vec<MemberId>,
    /// The servers that have received the packet as relays. The packet is never forwarded to any of them again.
    pub relays: Vec<Pid>,
    /// The keys that may have authenticated the earlier hops of a relayed packet: each relay adds the keys that it
    /// accepts from the server that handed it the packet. The receiver drops the packet if any of these keys is
    /// revoked. A revoked key is therefore useless even through a relay that has not learned of the revocation yet.
    pub relayed_keys: Vec<Key>,
    pub content: Content,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerIdentity {
    pub pid: Pid,
    pub member: MemberId,
}

/// What the clocks of a server showed when it sent a packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockReading {
    pub wall: Timestamp,
    /// The server's estimate of the log time: the timestamp of a recent entry, plus the time that its monotonic clock
    /// has measured since then.
    pub log: Timestamp,
}

impl ClockReading {
    /// Returns the later of the two readings.
    pub(super) fn latest(self) -> Timestamp {
        self.wall.max(self.log)
    }
}

/// How well a server could lead, from worst to best. A server reports the worst level that applies to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Fitness {
    /// The process is shutting down.
    Stopping,
    /// The log is full, and accepts no commands until a snapshot succeeds.
    LogFull,
    /// The state has diverged and is probably wrong. As a leader, the server would spread that state to followers
    /// through its snapshots.
    Diverged,
    /// The server reports a problem of its own, for example with its disk or its state machine.
    Unhealthy { has_space: bool },
    /// The server has only its reserved space left. As a leader, it would use up that reserve by appending the commands
    /// of the other servers.
    LowOnSpace,
    /// None of these faults applies. Among such servers, a higher priority is better.
    Fit { priority: u8 },
}

impl Fitness {
    /// Returns whether the server could append commands as a leader. A server that could not refuses a leadership
    /// transfer.
    pub(super) fn can_lead(self) -> bool {
        self > Self::LogFull
    }

    /// Returns whether a server at this level counts as unhealthy. A lack of space alone does not count, because it is
    /// only a warning.
    pub(super) fn is_unhealthy(self) -> bool {
        matches!(self, Self::Stopping | Self::Diverged | Self::Unhealthy { .. })
    }

    pub(super) fn is_fit(self) -> bool {
        matches!(self, Self::Fit { .. })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Content {
    Raft(Message),
    Proposal(Proposal),
    Retransmit(Retransmit),
    InstallSnapshot(Chunk, Slice),
    InstallSnapshotResponse(Chunk, ChunkResult),
    /// The latest checksums of the responses of the sender's process.
    Checksums(SessionId, Vec<Checksum>),
    /// Reminds the leader of a deadline that is overdue.
    Deadline(Deadline),
    SetTarget(SetTarget),
    JoinRequest(JoinRequest),
    JoinResponse(JoinResponse),
    /// Tells the receiver that its member id is no longer valid, so it must retire its data directory and stop.
    Evict(Eviction),
    StatusRequest(StatusRequest),
    StatusResponse(Box<StatusResponse>),
    /// The sender's level of free space. All members send this periodically while any of them is low on space.
    FreeSpace(FreeSpace),
    /// Tests whether a link carries large packets. The content is only padding.
    LinkProbe(Slice),
}

/// Whether a server has only its reserved space left, and why. The variants are ordered from the least to the most free
/// space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum FreeSpace {
    /// The disk is almost full, or the log is full and snapshots fail. That lasts until an operator or a command frees
    /// space.
    Exhausted,
    /// The log has been full for a while, because a snapshot is slow. This ends without intervention when the snapshot
    /// completes.
    Overloaded,
    Enough,
}

/// Asks the leader to append entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Proposal {
    OpenSession(OpenSession),
    Commands(ProposedCommands),
    Acknowledge { session: SessionId, sequence: u64 },
}

/// Consecutive command batches of a session. An empty list is a probe, which makes the leader request a retransmission
/// if earlier batches are missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProposedCommands {
    pub session: SessionId,
    /// How many times the proposer has retransmitted. The leader echoes this number, so that the proposer reacts to
    /// each gap only once.
    pub attempt: u64,
    /// The sequence number of the batch that precedes the first batch in `commands`.
    pub previous: u64,
    pub acknowledged: u64,
    pub commands: Vec<CommandBatch>,
}

/// Rejects [`ProposedCommands`] because earlier batches are missing. The leader has the session's batches only up to
/// the sequence number `last`, so the proposer must retransmit the later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retransmit {
    pub session: SessionId,
    pub attempt: u64,
    pub last: u64,
}

/// The position of a chunk in a snapshot. A chunk without data is a probe, which makes the follower report how many
/// bytes it has stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub snapshot: SnapshotId,
    /// How many times the sender has retransmitted. The follower echoes this number, so that the sender reacts to each
    /// gap only once.
    pub attempt: u64,
    pub offset: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChunkResult {
    /// The follower stored this many bytes.
    Received(u64),
    /// The follower no longer needs the snapshot.
    Done,
    /// The snapshot does not match its checksum.
    Corrupt,
}

/// Asks the leader to set the target (the list of servers that the cluster should have) to `servers`, provided that the
/// membership is still at the version `replaces`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetTarget {
    pub replaces: u64,
    pub servers: Servers,
}

/// Asks to become a member. A member that has no leader sends this too, to find out whether it was removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinRequest {
    /// The random number from a `JoinResponse::Challenge`, if this request answers one.
    pub challenge: Option<u64>,
    /// The servers in the sender's configuration, if the sender is willing to bootstrap a new cluster with them.
    pub bootstrap: Option<Vec<Pid>>,
    /// The `VERSION` of the sender's program.
    pub version: u32,
    pub machine: MachineKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinResponse {
    /// Asks the applicant to repeat its request with this random number, which proves that the request comes from a
    /// running process and is not a delayed packet.
    Challenge(u64),
    /// The cluster's server list contains the applicant, which must now wait until the leader adds it.
    Pending,
    /// The cluster's server list does not contain the applicant's pid.
    NotListed,
    /// The applicant's program is older than the cluster, which is at this version.
    TooOld(u32),
    /// The cluster runs this kind of state machine (in memory or on disk), but the applicant runs the other kind.
    OtherMachine(MachineKind),
    NoLeader,
    ForeignCluster,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Eviction {
    #[error(
        "the server was removed from the cluster; if the cluster lists it, it rejoins at its next start"
    )]
    Removed,
    #[error(
        "the data directory lacks entries that this server has acknowledged, so it may be an old copy; the server \
         rejoins at its next start"
    )]
    LostEntries,
}

/// Identifies an inquiry, which is one round of asking all members for their state. Each process starts its ids at a
/// random number, so that they differ from those of the server's earlier processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct InquiryId(pub u64);

/// Asks a member for its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StatusRequest {
    pub inquiry: InquiryId,
    /// The age of the inquiry when this request was sent. The response echoes it, so that outdated responses can be
    /// recognized.
    pub sent: Duration,
    /// If set, asks the leader to name the entry that a healthy member must have reached (the baseline).
    pub goal: Option<Goal>,
    /// Asks the member to send a [`Content::LinkProbe`] to every other member.
    pub probes_links: bool,
}

/// Which entry the leader should report as the [`Baseline`], the entry that a healthy member must have reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Goal {
    /// The last committed entry.
    Committed,
    /// A new empty entry. In an idle cluster, only a new write reveals a disk that hangs.
    Canary,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StatusResponse {
    pub request: StatusRequest,
    pub baseline: Option<Baseline>,
    /// The `VERSION` of the program.
    pub version: u32,
    /// Whether the state machine has applied the entry that opened the process's session, and the process is not
    /// shutting down.
    pub is_serving: bool,
    /// The time since the last packet of each peer.
    pub contacts: BTreeMap<Pid, Duration>,
    /// The members whose [`Content::LinkProbe`] recently arrived without a relay.
    pub probed_by: Vec<MemberId>,
    #[serde(with = "encoding::with_names")]
    pub report: ServerReport,
}

/// The leader's reference point for an inquiry: the entry that a healthy member must have reached, and the current
/// voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Baseline {
    pub term: Term,
    pub index: Index,
    pub voters: BTreeMap<Pid, MemberId>,
    /// Whether the leader may soon take a step of a membership change, which makes it unsafe to stop a server.
    pub is_changing: bool,
}

impl Packet {
    pub(crate) fn encode(&self) -> Bytes {
        let mut buffer = Vec::with_capacity(128);
        buffer.extend_from_slice(&PREFIX);
        encoding::encode(self, &mut buffer);
        buffer.into()
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, Malformed> {
        match bytes[..] {
            [MAGIC, _, _, VERSION, ..] => encoding::decode(&bytes.slice(PREFIX.len()..)),
            _ => Err(Malformed),
        }
    }

    /// Returns whether the packet is sent on the transport's bulk lane. Packets within one lane stay in order, so a gap
    /// between two bulk packets reveals a loss. Packets on the other lane can overtake them.
    pub(crate) fn is_bulk(&self) -> bool {
        matches!(
            self.content,
            Content::Raft(Message { body: Body::AppendEntries { .. }, .. })
                | Content::Proposal(_)
                | Content::InstallSnapshot(..)
        )
    }
}
