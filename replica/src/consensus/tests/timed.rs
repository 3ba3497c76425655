//! A virtual cluster whose links and disks take time.

use std::collections::BTreeMap;
use std::time::Duration;

use super::cluster::{Cluster, Envelope};
use crate::consensus::Body;
use crate::id::MemberId;

pub(super) const STEP: Duration = Duration::from_millis(20);

pub(super) struct Timed {
    pub(super) cluster: Cluster,
    pub(super) round_trip: Duration,
    /// How long a sync takes on each server.
    pub(super) syncs: BTreeMap<u64, Duration>,
    /// How long an entry occupies the bulk lane of a link.
    pub(super) per_entry: Duration,
    /// A bulk lane returns messages while its backlog is longer.
    pub(super) window: Duration,
    /// How many entries the links have carried.
    pub(super) carried: usize,
    now: Duration,
    arrivals: Vec<(Duration, Envelope)>,
    busy_until: BTreeMap<(MemberId, MemberId), Duration>,
    /// The end of each server's current sync, and the number of writes that it covers.
    syncing: BTreeMap<u64, (Duration, usize)>,
}

impl Timed {
    pub(super) fn new(size: u64, seed: u64, sync: Duration, round_trip: Duration) -> Self {
        Self {
            cluster: Cluster::with_seed(size, size, seed),
            round_trip,
            syncs: (1..=size).map(|number| (number, sync)).collect(),
            per_entry: Duration::ZERO,
            window: Duration::MAX,
            carried: 0,
            now: Duration::ZERO,
            arrivals: Vec::new(),
            busy_until: BTreeMap::new(),
            syncing: BTreeMap::new(),
        }
    }

    /// Runs until a condition holds. Returns whether that happened within the limit.
    pub(super) fn reaches(
        &mut self,
        limit: Duration,
        mut condition: impl FnMut(&mut Cluster) -> bool,
    ) -> bool {
        let end = self.now + limit;
        while self.now <= end {
            if condition(&mut self.cluster) {
                return true;
            }
            self.step();
        }
        false
    }

    /// Kills a server, and tells the others.
    pub(super) fn kill(&mut self, number: u64) {
        self.cluster.crash(number);
        self.syncing.remove(&number);
        for &other in self.syncs.keys() {
            self.cluster.act(other, |server| server.handle_peer_down(MemberId(number)));
        }
    }

    fn step(&mut self) {
        for envelope in std::mem::take(&mut self.cluster.network) {
            self.transmit(envelope);
        }
        self.now += STEP;
        let numbers = 1..=self.syncs.len() as u64;
        for number in numbers.clone() {
            self.cluster.act_quietly(number, |server| server.tick(STEP));
            self.sync(number);
        }
        let due = self.arrivals.partition_point(|(time, _)| *time <= self.now);
        self.arrivals.drain(..due).for_each(|(_, envelope)| self.cluster.deliver(envelope));
        numbers.for_each(|number| self.cluster.collect(number));
    }

    fn transmit(&mut self, envelope: Envelope) {
        let mut departure = self.now;
        if let Some(Body::AppendEntries { entries, .. }) = envelope.body() {
            let busy_until = self.busy_until.entry((envelope.from, envelope.to)).or_default();
            if busy_until.saturating_sub(self.now) > self.window {
                self.cluster.act(envelope.from.0, |server| server.handle_loss(envelope.to));
                return;
            }
            departure = self.now.max(*busy_until) + self.per_entry * entries.len() as u32;
            *busy_until = departure;
            self.carried += entries.len();
        }
        let arrival = departure + self.round_trip / 2;
        let position = self.arrivals.partition_point(|(time, _)| *time <= arrival);
        self.arrivals.insert(position, (arrival, envelope));
    }

    fn sync(&mut self, number: u64) {
        let waiting = self.cluster.server(number).disk.jobs.len();
        let next = (self.now + self.syncs[&number], waiting);
        let (end, count) = *self.syncing.entry(number).or_insert(next);
        if count == 0 || end <= self.now {
            self.syncing.remove(&number);
            (0..count).for_each(|_| _ = self.cluster.end_write(number));
        }
    }
}
