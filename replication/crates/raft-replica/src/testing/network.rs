//! The simulated network.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use raft_cluster::Pid;

use crate::engine::packet::{Content, Packet};

/// Decides whether and when a packet arrives. Each direction of a link has two lanes, one for
/// urgent packets and one for bulk packets. A lane delivers its packets in order, unless
/// `unreliability` is set.
#[derive(Debug, Default)]
pub(crate) struct Network {
    /// The broken links, as pairs of sender and receiver. The opposite direction may still work.
    broken: BTreeSet<(Pid, Pid)>,
    /// The probability that a packet is lost. Packets are also duplicated, and delayed out of
    /// order, each with this probability.
    pub unreliability: f64,
    /// The usual time that a packet takes.
    pub delay: Duration,
    /// How many bytes a bulk lane carries in a second, or `None` if there is no limit.
    pub rate: Option<u64>,
    /// The size of the send buffer of a bulk lane. While this many bytes are queued, further bulk
    /// packets are rejected as undeliverable.
    pub window_bytes: usize,
    lanes: BTreeMap<(Pid, Pid), Lanes>,
    /// How many packets were sent.
    pub messages: usize,
    /// The total size of all packets sent. `snapshot_bytes` counts only the snapshot data in them.
    pub bytes: usize,
    pub snapshot_bytes: usize,
}

#[derive(Debug, Default)]
struct Lanes {
    /// The time at which the last queued bulk packet will have left the sender.
    idle_at: Duration,
    /// The arrival time of the last packet on the urgent lane, and of the last packet on the bulk
    /// lane.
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

    /// Queues a packet of `size` bytes in its lane, and returns how long it takes to arrive.
    /// Returns `None` if the lane's send buffer is full.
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

    /// Decides how many copies of a packet arrive: 0 if it is lost, 2 if it is duplicated, and
    /// otherwise 1.
    pub(crate) fn copies(&self, random: &mut Rng) -> usize {
        if self.misbehaves(random) { 0 } else { 1 + usize::from(self.misbehaves(random)) }
    }

    /// Returns a random extra delay for a packet. It is usually zero, but can be longer than an
    /// election takes.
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

/// Returns a random duration between 0.5 and 1.5 times `usual`.
pub(crate) fn vary(usual: Duration, random: &mut Rng) -> Duration {
    usual * random.u32(512..1_536) / 1_024
}
