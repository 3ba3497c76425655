//! The settings of the protocol. They affect how fast it makes progress, but never its safety (§3.9).

use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Config {
    /// A follower campaigns after it has not heard from a leader for a random time between one and two election
    /// timeouts. The heartbeat interval and the leader's timeout are derived from this value.
    pub election_timeout: Duration,
    /// The limit for the size of the entries in one `AppendEntries`. A larger entry is sent in a message of its own.
    pub max_append_bytes: usize,
    /// The maximum total size of the unacknowledged entries in flight to one follower. A single entry that exceeds this
    /// limit is sent when nothing else is in flight.
    pub max_inflight_bytes: usize,
    /// The maximum number of `ReadIndex` requests that may wait at the leader. The leader drops any further requests,
    /// and their senders retry.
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

    /// Returns how long a leader waits before it gives up. The leader steps down if it has not heard from a quorum for
    /// this long, or if its disk lags behind for this long. The same duration is the base timeout for a leadership
    /// transfer.
    pub(super) fn leader_timeout(&self) -> Duration {
        2 * self.election_timeout
    }
}
