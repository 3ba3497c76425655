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
use crate::id::{ClusterId, Index, MemberId, SessionId, SnapshotId, Term};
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

    /// Returns the protocol versions that the sender of a packet speaks, according to the packet's
    /// first bytes. Returns `None` for a foreign packet, which belongs to no version.
    pub(super) fn of_sender(packet: &[u8]) -> Option<Self> {
        match *packet {
            [MAGIC, oldest, newest, ..] => Some(Self { oldest, newest }),
            _ => None,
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
    /// The member that the packet is addressed to. This is `None` only in a join request, which is
    /// addressed to the server `to` regardless of that server's member id.
    pub to_member: Option<MemberId>,
    pub clock: ClockReading,
    /// The last entry that the sender applied.
    pub applied: Index,
    /// The last command that the sender's state machine completed. Unlike `applied`, it advances
    /// within a long batch.
    pub progress: Index,
    /// How well the sender could lead.
    pub fitness: Fitness,
    /// The members that the sender is not directly connected to.
    pub unlinked: Vec<MemberId>,
    /// The servers that have already received this packet in order to relay it. The packet is never
    /// forwarded to any of them again, which prevents loops.
    pub relays: Vec<Pid>,
    /// The keys that may have authenticated the earlier hops of a relayed packet: each relay adds
    /// the keys that it accepts from the server that handed it the packet. The receiver drops the
    /// packet if any of these keys is revoked. A revoked key is therefore useless even through a
    /// relay that has not learned of the revocation yet.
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
    /// The server's estimate of the log time, which is the clock that timestamps log entries. The
    /// estimate is the timestamp of a recent entry, plus the time that has passed since then on the
    /// server's monotonic clock.
    pub log: Timestamp,
}

impl ClockReading {
    /// Returns the later of the two readings.
    pub(super) fn latest(self) -> Timestamp {
        self.wall.max(self.log)
    }
}

/// How well a server could lead, from worst to best. A server reports the worst level that applies
/// to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Fitness {
    /// The process is shutting down.
    Stopping,
    /// The log is full, and accepts no commands until a snapshot succeeds.
    LogFull,
    /// The server's state machine has responded differently than those of the majority, so its
    /// state is probably wrong. As a leader, the server would spread that state to followers
    /// through its snapshots.
    Diverged,
    /// The server reports a problem of its own, for example with its disk or its state machine.
    Unhealthy { has_space: bool },
    /// The server has used up its regular space, and has only its emergency reserve left. As a
    /// leader, it would use up the reserve as well, by appending the commands of the other servers.
    LowOnSpace,
    /// None of these faults applies. Among such servers, a higher priority is better.
    Fit { priority: u8 },
}

impl Fitness {
    /// Returns whether a server at this level could append commands if it were the leader. If it
    /// could not, it refuses to take over the leadership.
    pub(super) fn can_lead(self) -> bool {
        self > Self::LogFull
    }

    /// Returns whether a server at this level counts as unhealthy. A lack of space alone does not
    /// count, because it is only a warning.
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
    /// The latest checksums of the responses that the sender's state machine has produced. The
    /// receiver compares them with its own checksums to detect divergence.
    Checksums(SessionId, Vec<Checksum>),
    /// Reminds the leader that a deadline which the state machine has set is overdue.
    Deadline(Deadline),
    SetTarget(SetTarget),
    JoinRequest(JoinRequest),
    JoinResponse(JoinResponse),
    /// Tells the receiver that it is no longer a member of the cluster. The receiver must mark its
    /// data directory as retired, and stop.
    Evict(Eviction),
    StatusRequest(StatusRequest),
    StatusResponse(Box<StatusResponse>),
    /// The sender's level of free space. All members send this periodically while any of them is
    /// low on space.
    FreeSpace(FreeSpace),
    /// Tests whether a link carries large packets. The content is only padding.
    LinkTest(Slice),
}

/// How much space a server has for new entries. At every level except `Enough`, the server has only
/// its emergency reserve left. The variants are ordered from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum FreeSpace {
    /// The disk is almost full, or the log is full and snapshots fail. That lasts until an operator
    /// or a command frees space.
    Exhausted,
    /// The log has been full for a while, because a snapshot is slow. This ends without
    /// intervention when the snapshot completes.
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

/// Consecutive command batches that one process sends to the leader. A process may also send an
/// empty list, to find out whether earlier batches were lost: the leader responds with `Retransmit`
/// if it lacks any of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProposedCommands {
    pub session: SessionId,
    /// How many times the proposer has retransmitted. The leader echoes this number in
    /// `Retransmit`. One lost packet can cause several such requests, and the number lets the
    /// proposer ignore all but the first.
    pub attempt: u64,
    /// The sequence number of the batch that precedes the first batch in `commands`.
    pub previous: u64,
    pub acknowledged: u64,
    pub commands: Vec<CommandBatch>,
}

/// Rejects [`ProposedCommands`] because earlier batches are missing. The leader has the session's
/// batches only up to the sequence number `last`, so the proposer must retransmit the later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retransmit {
    pub session: SessionId,
    pub attempt: u64,
    pub last: u64,
}

/// Identifies a chunk of a snapshot that the leader sends to a follower. The leader may also send a
/// chunk without data, to make the follower report how many bytes it has stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    pub snapshot: SnapshotId,
    /// How many times the leader has retransmitted. The follower echoes this number in its
    /// responses. One lost chunk can cause several responses that report the same gap, and the
    /// number lets the leader ignore all but the first.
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

/// Asks the leader to set the target (the list of servers that the cluster should have) to
/// `servers`, provided that the membership is still at the version `replaces`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SetTarget {
    pub replaces: u64,
    pub servers: Servers,
}

/// Asks a cluster to add the sender as a member. An existing member also sends this request while
/// it has no leader, because the response tells it whether it has been removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JoinRequest {
    /// The random number from a `JoinResponse::Challenge`, if this request answers one.
    pub challenge: Option<u64>,
    /// The servers in the sender's configuration, if the sender is willing to bootstrap a new
    /// cluster with them.
    pub bootstrap: Option<Vec<Pid>>,
    /// The `VERSION` of the sender's program.
    pub version: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinResponse {
    /// Asks the applicant to repeat its request with this random number, which proves that the
    /// request comes from a running process and is not a delayed packet.
    Challenge(u64),
    /// The cluster's server list contains the applicant, which must now wait until the leader adds
    /// it.
    Pending,
    /// The cluster's server list does not contain the applicant's pid.
    NotListed,
    /// The applicant's program is older than the cluster, which is at this version.
    TooOld(u32),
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

/// Identifies an inquiry, which is one round of asking all members for their state. Each process
/// starts its ids at a random number, so that they differ from those of the server's earlier
/// processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct InquiryId(pub u64);

/// Asks a member for its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StatusRequest {
    pub inquiry: InquiryId,
    /// The time from the start of the inquiry until this request was sent. The response echoes this
    /// value, so that the asking server can recognize outdated responses.
    pub sent: Duration,
    /// If set, asks the leader to name the entry that a healthy member must have reached (the
    /// baseline).
    pub goal: Option<Goal>,
    /// Asks the member to send a [`Content::LinkTest`] to every other member.
    pub tests_links: bool,
}

/// Which entry the leader should report as the [`Baseline`], the entry that a healthy member must
/// have reached.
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
    /// Whether the sender can serve clients. That is the case from when its state machine has
    /// applied the entry that opens its session, until it begins to shut down.
    pub is_serving: bool,
    /// For each of the sender's peers, how long ago the sender last received a packet from that
    /// peer.
    pub contacts: BTreeMap<Pid, Duration>,
    /// The members whose [`Content::LinkTest`] recently arrived without a relay.
    pub link_tests_from: Vec<MemberId>,
    #[serde(with = "encoding::with_names")]
    pub report: ServerReport,
}

/// The leader's part of the answer to a status request. It names the log entry that a member must
/// have applied to count as healthy, and lists the current voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Baseline {
    pub term: Term,
    pub index: Index,
    pub voters: BTreeMap<Pid, MemberId>,
    /// Whether the leader may soon take a step of a membership change, which makes it unsafe to
    /// stop a server.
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

    /// Returns whether the packet is sent on the bulk lane, the transport's queue for large data.
    /// Bulk packets arrive in the order in which they were sent, so a receiver that sees a gap
    /// between two of them knows that a packet was lost. All other packets use a separate lane, and
    /// can overtake bulk packets.
    pub(crate) fn is_bulk(&self) -> bool {
        matches!(
            self.content,
            Content::Raft(Message { body: Body::AppendEntries { .. }, .. })
                | Content::Proposal(_)
                | Content::InstallSnapshot(..)
        )
    }
}
