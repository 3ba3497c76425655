//! The simulated network.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use raft_cluster::Pid;

use crate::engine::packet::{Content, Packet};

/// Decides when a packet arrives. Each direction of a link consists of two ordered lanes.
#[derive(Debug, Default)]
pub(crate) struct Network {
    /// The broken links, each in one direction.
    broken: BTreeSet<(Pid, Pid)>,
    /// The share of the packets that is lost, that arrives twice, and that arrives out of order.
    pub unreliability: f64,
    /// The usual time that a packet takes.
    pub delay: Duration,
    /// How many bytes a bulk lane carries in a second, or `None` if there is no limit.
    pub rate: Option<u64>,
    /// The transport returns bulk packets while this many bytes wait for the link.
    pub window_bytes: usize,
    lanes: BTreeMap<(Pid, Pid), Lanes>,
    /// How many packets were sent.
    pub messages: usize,
    /// How many bytes they had: all of them, and the chunks of snapshots.
    pub bytes: usize,
    pub snapshot_bytes: usize,
}

#[derive(Debug, Default)]
struct Lanes {
    /// When the last bulk packet leaves the sender.
    idle_at: Duration,
    /// When the last packet arrives, on the urgent lane and on the bulk lane.
    last_arrivals: [Duration; 2],
}

impl Network {
    pub(crate) fn new() -> Self {
        Self { delay: Duration::from_micros(200), window_bytes: 1 << 20, ..Self::default() }
    }

    pub(crate) fn cut(&mut self, from: Pid, to: Pid) {
        self.broken.insert((from, to));
    }

    pub(crate) fn join(&mut self, from: Pid, to: Pid) {
        self.broken.remove(&(from, to));
    }

    /// Ends all faults. Returns the links that were broken.
    pub(crate) fn repair(&mut self) -> BTreeSet<(Pid, Pid)> {
        self.unreliability = 0.0;
        std::mem::take(&mut self.broken)
    }

    pub(crate) fn connects(&self, from: Pid, to: Pid) -> bool {
        !self.broken.contains(&(from, to))
    }

    /// Returns how long a packet of this size takes in its lane, or `None` if there is no space for it.
    pub(crate) fn transmit(
        &mut self,
        link: (Pid, Pid),
        packet: &Packet,
        size: usize,
        now: Duration,
        random: &mut Rng,
    ) -> Option<Duration> {
        let lanes = self.lanes.entry(link).or_default();
        let mut departure = now;
        if let Some(rate) = self.rate.filter(|_| packet.is_bulk()) {
            let time = |bytes: usize| Duration::from_nanos(bytes as u64 * 1_000_000_000 / rate);
            if lanes.idle_at >= now + time(self.window_bytes) {
                return None;
            }
            departure = lanes.idle_at.max(now) + time(size);
            lanes.idle_at = departure;
        }
        let arrival = &mut lanes.last_arrivals[usize::from(packet.is_bulk())];
        *arrival = (departure + vary(self.delay, random)).max(*arrival);
        self.messages += 1;
        self.bytes += size;
        if let Content::InstallSnapshot(_, data) = &packet.content {
            self.snapshot_bytes += data.0.len();
        }
        Some(*arrival - now)
    }

    /// Returns how often a packet arrives.
    pub(crate) fn copies(&self, random: &mut Rng) -> usize {
        if self.misbehaves(random) { 0 } else { 1 + usize::from(self.misbehaves(random)) }
    }

    /// Returns how late a packet is. That can be longer than an election.
    pub(crate) fn lateness(&self, random: &mut Rng) -> Duration {
        if !self.misbehaves(random) {
            return Duration::ZERO;
        }
        vary(Duration::from_millis(1 << random.u8(..12)), random)
    }

    fn misbehaves(&self, random: &mut Rng) -> bool {
        self.unreliability > 0.0 && random.f64() < self.unreliability
    }
}

/// Returns a time that differs from the usual one by up to a half.
pub(crate) fn vary(usual: Duration, random: &mut Rng) -> Duration {
    usual * random.u32(512..1_536) / 1_024
}
