//! The simulated network.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use fastrand::Rng;
use raft_cluster::Pid;

use crate::engine::packet::{Content, Packet};

/// How many bytes a packet takes up in the send window beside its own size. See
/// [`raft_cluster::Builder::window`].
const PACKET_OVERHEAD: usize = 140;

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
    /// If set, a bulk lane rejects packets as undeliverable while this many bytes wait because of
    /// its `rate`. This fault lets a test cause rejections with far less data than a send window.
    pub max_backlog_bytes: Option<usize>,
    /// The transport's send window, which applies to each lane.
    window_bytes: usize,
    lanes: BTreeMap<(Pid, Pid), Lanes>,
    /// How many packets were sent.
    pub messages: usize,
    /// How many packets did not fit into the send window.
    pub window_full: usize,
    /// The total size of all packets sent. `snapshot_bytes` counts only the snapshot data in them.
    pub bytes: usize,
    pub snapshot_bytes: usize,
}

#[derive(Debug, Default)]
struct Lanes {
    urgent: Lane,
    bulk: Lane,
}

#[derive(Debug, Default)]
struct Lane {
    /// The time at which the last queued packet will have left the sender.
    idle_at: Duration,
    /// The arrival time of the last packet.
    last_arrival: Duration,
    /// The packets that occupy the send window, oldest first.
    unacknowledged: VecDeque<Unacknowledged>,
    /// The total size of `unacknowledged`.
    unacknowledged_bytes: usize,
}

#[derive(Debug)]
struct Unacknowledged {
    /// The size of the packet, including the [`PACKET_OVERHEAD`].
    bytes: usize,
    /// The time at which the transport's acknowledgement reaches the sender.
    until: Duration,
}

impl Network {
    pub(crate) fn new(window_bytes: usize) -> Self {
        Self { delay: Duration::from_micros(200), window_bytes, ..Self::default() }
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
    /// Returns `None` if the lane rejects the packet.
    pub(crate) fn transmit(
        &mut self,
        link: (Pid, Pid),
        packet: &Packet,
        size: usize,
        now: Duration,
        random: &mut Rng,
    ) -> Option<Duration> {
        let lanes = self.lanes.entry(link).or_default();
        let lane = if packet.is_bulk() { &mut lanes.bulk } else { &mut lanes.urgent };
        lane.release_acknowledged(now);
        if !lane.fits(size, self.window_bytes) {
            self.window_full += 1;
            return None;
        }
        let mut departure = now;
        if let Some(rate) = self.rate.filter(|_| packet.is_bulk()) {
            let time = |bytes: usize| Duration::from_nanos(bytes as u64 * 1_000_000_000 / rate);
            if self.max_backlog_bytes.is_some_and(|bytes| lane.idle_at >= now + time(bytes)) {
                return None;
            }
            departure = lane.idle_at.max(now) + time(size);
            lane.idle_at = departure;
        }
        let arrival = (departure + vary(self.delay, random)).max(lane.last_arrival);
        lane.last_arrival = arrival;
        lane.occupy(size, arrival + self.delay);
        self.messages += 1;
        self.bytes += size;
        if let Content::InstallSnapshot(_, data) = &packet.content {
            self.snapshot_bytes += data.0.len();
        }
        Some(arrival - now)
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

impl Lane {
    /// Returns whether the transport would accept a packet of `size` bytes. The packet must fit
    /// into the send window beside the unacknowledged ones, but an empty lane accepts any size.
    fn fits(&self, size: usize, window_bytes: usize) -> bool {
        let needed = self.unacknowledged_bytes + size + PACKET_OVERHEAD;
        self.unacknowledged.is_empty() || needed <= window_bytes
    }

    /// Counts a packet of `size` bytes against the send window until the given time.
    fn occupy(&mut self, size: usize, until: Duration) {
        let bytes = size + PACKET_OVERHEAD;
        self.unacknowledged.push_back(Unacknowledged { bytes, until });
        self.unacknowledged_bytes += bytes;
    }

    fn release_acknowledged(&mut self, now: Duration) {
        while let Some(oldest) = self.unacknowledged.front().filter(|packet| packet.until <= now) {
            self.unacknowledged_bytes -= oldest.bytes;
            self.unacknowledged.pop_front();
        }
    }
}

/// Returns a random duration between 0.5 and 1.5 times `usual`.
pub(crate) fn vary(usual: Duration, random: &mut Rng) -> Duration {
    usual * random.u32(512..1_536) / 1_024
}
