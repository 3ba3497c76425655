//! The options of a server.

use std::time::Duration;

use raft_cluster::Pid;

use crate::consensus;
use crate::id::MachineKind;
use crate::machine::RequestLimits;
use crate::membership::{Key, Membership, Servers};
use crate::secret::Secret;

/// Everything that a process is started with, apart from its data directory.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub pid: Pid,
    /// The public key that this process uses.
    pub key: Option<Key>,
    /// The `VERSION` of the program.
    pub version: u32,
    /// Whether the state machine is in memory or on disk. All members of a cluster must run the same kind, because
    /// neither kind can load the snapshots of the other.
    pub machine: MachineKind,
    /// The servers in the configuration file.
    pub listed: Servers,
    /// Whether the server only joins an existing cluster, and never takes part in bootstrapping a new one.
    pub is_join_only: bool,
    /// This server's priority as a leader. A leader hands over to a healthy voter with a higher priority.
    pub leader_priority: u8,
    pub settings: Settings,
    /// A random seed, from which the process derives all of its random ids.
    pub seed: u64,
    /// The secret of the cluster, if this process bootstraps it.
    pub new_secret: Secret,
}

impl Setup {
    /// Gives this server a head start towards its first snapshot, according to its position in the server list. That
    /// spreads the servers' snapshots over one interval, so that a majority does not take a snapshot at the same time.
    pub(crate) fn stagger_snapshots(&mut self) {
        let rank = self.listed.range(..=self.pid).count();
        let step = self.settings.snapshot_after_bytes / (self.listed.len() + 1);
        self.settings.head_start_bytes = rank * step;
    }
}

/// Intervals and limits.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub raft: consensus::Config,
    /// A server takes a snapshot after this many bytes of entries, or a quarter of its last snapshot if that is
    /// more.
    pub snapshot_after_bytes: usize,
    /// How many bytes earlier than usual a server takes its first snapshot, and the first one after it has installed a
    /// snapshot from the leader. This staggers the snapshots of the servers.
    pub head_start_bytes: usize,
    /// How many bytes of entries stay in memory after a snapshot, for followers that are slightly behind.
    pub trailing_bytes: usize,
    /// How many bytes of old segments stay on the disk for followers that are further behind, or the size of the last
    /// snapshot if that is more.
    pub history_bytes: u64,
    /// How many bytes of a snapshot travel in one packet.
    pub chunk_bytes: u64,
    /// How many chunks are in flight to a follower.
    pub chunks_in_flight: u64,
    /// How many chunks may wait for the disk of a follower. This must be at least `chunks_in_flight`. Otherwise the
    /// useless chunks that follow a gap could displace each retransmission, and the transfer would never end.
    pub queued_chunks: usize,
    /// How many commands may wait for their responses in one process, and how many bytes they may take. Further ones are
    /// refused with `Busy`.
    pub waiting_commands: u32,
    pub waiting_bytes: usize,
    /// How many linearizable reads can wait for the state machine, each for its own read index. Further reads are
    /// merged, and wait together for the latest of their indices.
    pub confirmed_reads: usize,
    /// How many checksums of responses a server keeps for each process, so that it can still compare them with those of
    /// a server that is behind.
    pub kept_checksums: usize,
    /// The approximate limit for the number of commands in one database transaction. If the changed pages of a
    /// transaction do not fit into the cache, redb must read and write each of them again at the commit.
    pub transaction_commands: u64,
    /// How many election timeouts pass between two trims, which give a database's unused space back to the file system,
    /// while the disk has plenty of free space. A database reuses its free pages, so there is no hurry.
    pub trim_timeouts: u32,
    /// How many entries the engine copies for a backup in one turn. Copying the whole log at once could delay the
    /// engine's heartbeats.
    pub excerpt_entries: usize,
    /// How many bytes of responses a server keeps for each session.
    pub response_bytes: usize,
    pub requests: RequestLimits,
    /// How much space is reserved per member, both on the disk and beyond the size limit of the log. It must hold the
    /// commands that a member sends before it learns of a shortage: as many as a proposer may have in flight, or one
    /// command of the maximum size.
    pub reserve_bytes_per_member: usize,
    /// The additional disk space that is reserved for a database, or 0 for a state machine in memory. Until the next
    /// checkpoint, the database writes each changed page to a new place, so even a deletion needs space.
    pub database_reserve_bytes: u64,
}

impl Settings {
    pub(crate) fn heartbeat_interval(&self) -> Duration {
        self.raft.heartbeat_interval()
    }

    /// Returns a multiple of the election timeout. The engine's intervals are defined this way, so that they scale with
    /// that setting.
    pub(crate) fn election_timeouts(&self, count: u32) -> Duration {
        self.raft.election_timeout * count
    }

    /// Returns the time after which a silent peer counts as down, and work that makes no progress counts as stalled.
    pub(crate) fn peer_timeout(&self) -> Duration {
        self.election_timeouts(2)
    }

    /// Returns how many bytes a server reserves: one share per member, for at least three members, plus one extra
    /// share. The extra share is for commands that free space, and for the entries that the library itself appends for
    /// sessions, elections, health checks and membership changes.
    pub(crate) fn reserve_bytes(&self, membership: &Membership) -> usize {
        self.reserve_bytes_per_member * (membership.members.len().max(3) + 1)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            raft: consensus::Config::default(),
            database_reserve_bytes: 0,
            snapshot_after_bytes: 64 << 20,
            head_start_bytes: 0,
            trailing_bytes: 16 << 20,
            history_bytes: 256 << 20,
            chunk_bytes: 256 << 10,
            chunks_in_flight: 4,
            queued_chunks: 16,
            waiting_commands: 1 << 18,
            waiting_bytes: 128 << 20,
            confirmed_reads: 1_024,
            kept_checksums: 64,
            transaction_commands: 1_024,
            trim_timeouts: 1_200,
            excerpt_entries: 16_384,
            response_bytes: 16 << 20,
            requests: RequestLimits::default(),
            reserve_bytes_per_member: 8 << 20,
        }
    }
}
