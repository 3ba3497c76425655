//! The simulated network.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use raft_cluster::Pid;

#[cfg(test)]
use crate::engine::packet::{Content, Packet};

/// How long data waits at most for a connection. The transport returns what does not fit.
const QUEUE: Duration = Duration::from_millis(50);

/// Decides when a message arrives. Messages can be lost, late, repeated and out of order.
#[derive(Debug, Default)]
pub(super) struct Network {
    /// The broken connections, each in one direction.
    broken: BTreeSet<(Pid, Pid)>,
    /// The share of the messages that is lost, and that arrives twice.
    pub(super) unreliability: f64,
    /// The usual time that a message takes.
    pub(super) delay: Duration,
    /// How many bytes of data a connection transfers in a second, or `None` if there is no limit.
    pub(super) rate: Option<u64>,
    /// When each connection has transferred all data.
    idle: BTreeMap<(Pid, Pid), Duration>,
    /// How many messages were delivered.
    #[cfg(test)]
    pub(super) messages: usize,
    /// How many bytes of snapshots they had.
    #[cfg(test)]
    pub(super) snapshot_bytes: usize,
}

impl Network {
    pub(super) fn new() -> Self {
        Self { delay: Duration::from_micros(200), ..Self::default() }
    }

    pub(super) fn cut(&mut self, from: Pid, to: Pid) {
        self.broken.insert((from, to));
    }

    #[cfg(test)]
    pub(super) fn join(&mut self, from: Pid, to: Pid) {
        self.broken.remove(&(from, to));
    }

    pub(super) fn repair(&mut self) {
        self.broken.clear();
        self.unreliability = 0.0;
    }

    pub(super) fn connects(&self, from: Pid, to: Pid) -> bool {
        !self.broken.contains(&(from, to))
    }

    /// Returns how long data waits for the connection, or `None` if there is no room for it.
    pub(super) fn queue(
        &mut self,
        way: (Pid, Pid),
        size: usize,
        now: Duration,
    ) -> Option<Duration> {
        let Some(rate) = self.rate.filter(|_| size > 0) else { return Some(Duration::ZERO) };
        let idle = self.idle.entry(way).or_default();
        let begin = now.max(*idle);
        if begin - now > QUEUE {
            return None;
        }
        *idle = begin + Duration::from_nanos(size as u64 * 1_000_000_000 / rate);
        Some(*idle - now)
    }

    /// Returns how often a message arrives.
    pub(super) fn copies(&self, from: Pid, to: Pid, random: &mut Rng) -> usize {
        if !self.connects(from, to) || random.f64() < self.unreliability {
            return 0;
        }
        1 + usize::from(random.f64() < self.unreliability)
    }

    /// Returns how long a message takes. A late one can take longer than an election.
    pub(super) fn latency(&self, random: &mut Rng) -> Duration {
        let is_late = random.f64() < self.unreliability;
        let usual = if is_late { Duration::from_millis(1 << random.u8(..12)) } else { self.delay };
        vary(usual, random)
    }

    #[cfg(test)]
    pub(super) fn count(&mut self, packet: &Packet, copies: usize) {
        self.messages += copies;
        if let Content::Chunk { data, .. } = &packet.content {
            self.snapshot_bytes += copies * data.len();
        }
    }
}

/// Returns a time that differs from the usual one by up to a half.
pub(super) fn vary(usual: Duration, random: &mut Rng) -> Duration {
    usual * random.u32(512..1_536) / 1_024
}
