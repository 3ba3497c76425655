//! The settings of the protocol. They affect how fast it makes progress, but never its safety (§3.9).

use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Config {
    /// A follower campaigns after it has not heard from a leader for a random time between one and two election
    /// timeouts. The heartbeat interval and the leader's timeout are derived from this value.
    pub election_timeout: Duration,
    /// The limit for the size of the entries in one `AppendEntries`. A larger entry is sent in a message of its own.
    pub max_append_bytes: usize,
    /// The limit for the unacknowledged entries in flight to one follower. A larger entry travels alone.
    pub max_inflight_bytes: usize,
    /// How many `ReadIndex` requests wait at the leader. It drops further ones, and their senders retry.
    pub max_pending_reads: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            election_timeout: Duration::from_millis(500),
            max_append_bytes: 256 << 10,
            max_inflight_bytes: 4 << 20,
            max_pending_reads: 4_096,
        }
    }
}

impl Config {
    pub(crate) fn heartbeat_interval(&self) -> Duration {
        self.election_timeout / 5
    }

    /// Returns how long a leader waits for a quorum, for its disk, or for the target of a transfer.
    pub(super) fn leader_timeout(&self) -> Duration {
        2 * self.election_timeout
    }
}
