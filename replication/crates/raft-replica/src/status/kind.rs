//! The stable names of the conditions.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Defines [`ConditionKind`] from one table, so that each variant gets a name and is part of `ALL`.
macro_rules! condition_kinds {
    ($($(#[$documentation:meta])* $variant:ident = $name:literal,)*) => {
        /// What a [`Condition`](crate::Condition) is about. Situations with the same remedy share a
        /// kind.
        ///
        /// `Display` writes a name such as `disk_low`. That name is the label `kind` in the
        /// metrics, and the runbook gives the remedy for it: see `operating/conditions.md` in the
        /// book.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(from = "String", into = "String")]
        #[non_exhaustive]
        pub enum ConditionKind {
            $($(#[$documentation])* $variant,)*
            /// A server with a later release reported a kind that this release does not know.
            Unknown,
        }

        impl ConditionKind {
            /// All kinds that a server of this release can report.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                    Self::Unknown => "unknown",
                }
            }
        }
    };
}

condition_kinds! {
    // Joining a cluster

    /// This server waits until the leader adds it to the cluster.
    Joining = "joining",
    /// This server found no cluster to join, and cannot bootstrap one yet.
    NoCluster = "no_cluster",
    /// A server runs, but the cluster does not list it.
    NotListed = "not_listed",
    /// The cluster refuses a server because its program declares an old
    /// [`VERSION`](crate::StateMachine::VERSION).
    IncompatibleProgram = "incompatible_program",
    /// Two configurations list different servers, urls, keys or cluster names.
    ConfigMismatch = "config_mismatch",
    /// The data directories of two servers belong to different clusters.
    ForeignCluster = "foreign_cluster",
    /// Some servers that the configuration lists as voters have not been promoted to voters yet.
    /// After a [restore](crate::backup), the cluster serves only once a majority of them has
    /// joined.
    MissingVoters = "missing_voters",
    /// A membership change is under way.
    MembershipChange = "membership_change",

    // The other servers

    /// This server cannot connect to a peer.
    Unreachable = "unreachable",
    /// A handshake fails, because one side does not accept the key of the other.
    KeyRejected = "key_rejected",
    /// A peer runs a release of this library that shares no protocol version with this one.
    ProtocolMismatch = "protocol_mismatch",
    /// Two processes run with the same pid.
    DuplicatePid = "duplicate_pid",
    /// A member has restarted without its data, for example with an empty data directory. If that
    /// leaves no majority, the cluster needs a [restore](crate::backup).
    LostData = "lost_data",

    // The consensus

    /// There is no leader, and this server reaches no majority of the voters.
    NoQuorum = "no_quorum",
    /// There is no leader, although a majority may be connected. Usually an election is under way.
    NoLeader = "no_leader",
    /// No commands are being committed, although there is a leader and no voter's log is full.
    NoProgress = "no_progress",
    /// A packet revealed a violation of Raft's safety in the last ten seconds, so answered commands
    /// may be lost. The usual cause is an old or copied data directory.
    SafetyViolation = "safety_violation",
    /// The [time of the log](crate::Entry::time) is more than 5 s ahead of the clocks of a
    /// majority.
    TimeAhead = "time_ahead",

    // The disk

    /// This server's disk is running low: its free space is close to the amount that is reserved
    /// for commands that delete data.
    DiskLow = "disk_low",
    /// This server's disk is full except for its reserved space.
    DiskAlmostFull = "disk_almost_full",
    /// The log has reached its size limit, because snapshots fail or take too long.
    LogFull = "log_full",
    /// Too few voters have free space, so commands fail with
    /// [`NoSpace`](crate::ProposeError::NoSpace) unless they [free
    /// space](crate::StateMachine::frees_space).
    NoSpace = "no_space",
    /// The disk is very slow, or hangs.
    DiskStalled = "disk_stalled",
    /// The log cannot be written, for example because the disk is full. The server keeps trying.
    WriteFailed = "write_failed",
    /// A file of this server is or was corrupt, missing or unreadable.
    Corruption = "corruption",

    // The state machine and its snapshots

    /// Servers responded differently to the same command, so `apply` is not deterministic.
    ///
    /// If a quorum agrees, the cluster marks the server that differs. Until its process ends, that
    /// server fails new commands and linearizable reads, and hands over its leadership. It still
    /// votes, and keeps its data.
    Diverged = "diverged",
    /// A method of the state machine, or a closure that reads it, does not return.
    ApplyStalled = "apply_stalled",
    /// The state machine applies commands, but much later than that of another server.
    ApplyLagging = "apply_lagging",
    /// The state machine is loading a snapshot.
    LoadingSnapshot = "loading_snapshot",
    /// Commands wait until a snapshot makes room in a full log. Queries are still answered.
    SnapshotOverdue = "snapshot_overdue",
    /// The last snapshot [failed](crate::State#failed-snapshots), so the log grows until one
    /// succeeds.
    SnapshotFailed = "snapshot_failed",
    /// The last snapshot was not checked by decoding it, because a second copy of the state might
    /// not have fit in memory.
    SnapshotUnchecked = "snapshot_unchecked",
    /// The last snapshot turned `Some(None)` or `Some(())` into `None`, so a server that loads it
    /// ends up with a different state.
    SnapshotChangesValue = "snapshot_changes_value",
    /// A snapshot could not be sent or received. The servers keep trying.
    TransferFailed = "transfer_failed",

    // The process

    /// The server runs without its admin socket, so `raftctl` cannot reach it.
    AdminSocketFailed = "admin_socket_failed",
    /// The program [announced](crate::Replica::announce_shutdown) that it will stop the server.
    Stopping = "stopping",
    /// The server has stopped.
    Stopped = "stopped",
}

impl fmt::Display for ConditionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Kinds are serialized by name, so a new one needs no new version of the protocol.
impl From<String> for ConditionKind {
    fn from(name: String) -> Self {
        Self::ALL.iter().copied().find(|kind| kind.name() == name).unwrap_or(Self::Unknown)
    }
}

impl From<ConditionKind> for String {
    fn from(kind: ConditionKind) -> Self {
        kind.name().to_owned()
    }
}
