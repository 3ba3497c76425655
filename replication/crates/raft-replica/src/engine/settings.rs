//! The options of a server.

use std::time::Duration;

use raft_cluster::Pid;

use crate::consensus;
use crate::machine::RequestLimits;
use crate::membership::{Key, Membership, Servers};
use crate::secret::Secret;

/// The size limit of an encoded command, in bytes.
pub(crate) const MAX_COMMAND: usize = 8 << 20;

/// How many servers can share one lane without filling its send window: a relay, and three servers
/// behind it. That covers every route in a cluster of five.
const SERVERS_PER_LANE: usize = 4;

/// The space in the send window for each server's packet headers, and for the empty packets that
/// check for a loss while a large one is in flight.
const HEADROOM_BYTES: usize = 256 << 10;

/// The parameters with which a server process is started, apart from its data directory.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub pid: Pid,
    /// The public key that this process uses.
    pub key: Option<Key>,
    /// The `VERSION` of the program.
    pub version: u32,
    /// The servers in the configuration file.
    pub listed: Servers,
    /// Whether the server only joins an existing cluster, and never takes part in bootstrapping a
    /// new one.
    pub is_join_only: bool,
    /// This server's priority as a leader. A leader hands over to a healthy voter with a higher
    /// priority.
    pub leader_priority: u8,
    pub settings: Settings,
    /// A random seed, from which the process derives all of its random ids.
    pub seed: u64,
    /// The value that becomes the cluster's secret if this process bootstraps a new cluster.
    pub new_secret: Secret,
}

/// Intervals and limits.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub raft: consensus::Config,
    /// How many bytes of entries must be committed before a server takes its next snapshot. If a
    /// quarter of the last snapshot's size is more than this value, the server uses that quarter
    /// instead.
    pub snapshot_after_bytes: usize,
    /// How many bytes of entries stay in memory after a snapshot, for followers that are slightly
    /// behind.
    pub trailing_bytes: usize,
    /// How many bytes of compacted log segments stay on disk, for followers that need entries that
    /// are no longer in memory. If the last snapshot is larger than this value, the snapshot's size
    /// is the limit instead.
    pub history_bytes: u64,
    /// How many bytes of a snapshot travel in one packet.
    pub chunk_bytes: u64,
    /// How many chunks of a snapshot the leader may send to a follower before it must wait for an
    /// acknowledgement.
    pub chunks_in_flight: u64,
    /// How many received chunks a follower may queue for writing to disk. The follower drops any
    /// further chunks.
    ///
    /// This must be at least `chunks_in_flight`. When a chunk is lost, the chunks behind it still
    /// arrive and are queued, although they cannot be used. They could fill a smaller queue, so the
    /// follower would drop the retransmitted chunk too. That could repeat forever.
    pub queued_chunks: usize,
    /// The limits for the number and the total size of the commands that are waiting for a response
    /// in one process. When either limit is reached, new commands are refused with `Busy`.
    pub waiting_commands: u32,
    pub waiting_bytes: usize,
    /// How many linearizable reads can each wait for the state machine to reach their own read
    /// index. Reads beyond this limit are merged into one group, which waits for the highest read
    /// index in the group.
    pub confirmed_reads: usize,
    /// How many checksums of responses a server keeps for each process. Servers compare these
    /// checksums to detect a nondeterministic `apply`. Older ones are kept because a lagging server
    /// reports its checksum for the same entries later.
    pub kept_checksums: usize,
    /// How many entries the engine copies for a backup in one turn. Copying the whole log at once
    /// could delay the engine's heartbeats.
    pub excerpt_entries: usize,
    /// How many bytes of responses a server keeps for each session.
    pub response_bytes: usize,
    pub requests: RequestLimits,
    /// How much space a server reserves for each member of the cluster. The server keeps this space
    /// free on its disk, and also lets its log exceed the size limit by this amount.
    ///
    /// A member keeps sending commands until it learns that space is short, and the reserve must be
    /// able to store those commands. It must therefore cover the bytes that a proposer may have in
    /// flight, and also be enough for one command of the maximum size.
    pub reserve_bytes_per_member: usize,
}

impl Settings {
    pub(crate) fn heartbeat_interval(&self) -> Duration {
        self.raft.heartbeat_interval()
    }

    /// Returns a multiple of the election timeout. The engine's intervals are defined this way, so
    /// that they scale with that setting.
    pub(crate) fn election_timeouts(&self, count: u32) -> Duration {
        self.raft.election_timeout * count
    }

    /// Returns the time after which a silent peer counts as down, and work that makes no progress
    /// counts as stalled.
    pub(crate) fn peer_timeout(&self) -> Duration {
        self.election_timeouts(2)
    }

    /// Returns the transport's send window, which limits the unacknowledged bytes in each lane.
    ///
    /// Packets are sent with `or_return`, so one that does not fit beside the unacknowledged ones
    /// is dropped. The sender retransmits it, but meanwhile smaller packets keep the lane occupied.
    /// On a long line, the leader's probes alone do that. With too small a window, a large command
    /// would therefore be dropped again and again, and block all entries after it.
    ///
    /// To avoid that, the window holds all that is normally in flight. The leader allows each
    /// follower either `max_inflight_bytes` or one larger command, and a proposer allows itself the
    /// same. A snapshot transfer needs less. The lane to or from a relay carries this amount for
    /// the relay, and for each server behind it.
    ///
    /// A lane can still fill up with retransmissions, with entries from the history, or if more
    /// than [`SERVERS_PER_LANE`] share it. A dropped command then gets through once the others
    /// leave space for it. By default, it fits beside six times `max_inflight_bytes`.
    pub(crate) fn send_window_bytes(&self) -> usize {
        let in_flight_bytes = self.raft.max_inflight_bytes.max(MAX_COMMAND);
        SERVERS_PER_LANE * (in_flight_bytes + HEADROOM_BYTES)
    }

    /// Returns how many bytes a server reserves in total: `reserve_bytes_per_member` for each
    /// member, plus one extra share of the same size. A cluster of fewer than three members counts
    /// as three. The extra share is for commands that free space, and for the entries that the
    /// library itself appends for sessions, elections, health checks and membership changes.
    pub(crate) fn reserve_bytes(&self, membership: &Membership) -> usize {
        self.reserve_bytes_per_member * (membership.members.len().max(3) + 1)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            raft: consensus::Config::default(),
            snapshot_after_bytes: 64 << 20,
            trailing_bytes: 16 << 20,
            history_bytes: 256 << 20,
            chunk_bytes: 256 << 10,
            chunks_in_flight: 4,
            queued_chunks: 16,
            waiting_commands: 1 << 18,
            waiting_bytes: 128 << 20,
            confirmed_reads: 1_024,
            kept_checksums: 64,
            excerpt_entries: 16_384,
            response_bytes: 16 << 20,
            requests: RequestLimits::default(),
            reserve_bytes_per_member: 8 << 20,
        }
    }
}
