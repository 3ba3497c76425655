//! Decides which unauthenticated connections stay, and when each may use the processor.
//!
//! A connection waits in one of two pools, by its [`Origin`]. Each pool gets its own slots and its own share of the
//! time, so a flood from elsewhere cannot displace or delay a handshake from a peer's address.
//!
//! Within a pool, the address with the most connections loses a slot first, and is served last. A
//! flood from a few addresses therefore cannot keep out a peer whose address is unknown.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::transport::ACCEPT_TIMEOUT;

/// A pool may use its share of this time at once, after a rest.
const BURST: Duration = Duration::from_millis(500);

/// A time slice counts as this long at most. If it took longer, the thread did not run meanwhile.
const LONGEST_SLICE: Duration = Duration::from_millis(5);

/// Where a connection comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    PeerAddress,
    Elsewhere,
}

impl Origin {
    /// Returns how long the pool needs to earn a time slice of this length.
    fn cost(self, slice: Duration) -> Duration {
        match self {
            Self::PeerAddress => slice * 4,
            Self::Elsewhere => slice * 10,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Source {
    pub(super) origin: Origin,
    /// `None` for a Unix socket.
    pub(super) address: Option<IpAddr>,
}

/// The permission to read from an unauthenticated connection once, and to handle the bytes.
#[must_use = "its time counts only when it is ended"]
pub(crate) struct TimeSlice<Id> {
    pub(crate) id: Id,
    origin: Origin,
    began: Instant,
}

/// All unauthenticated connections of a server. An `Id` names a connection.
pub(super) struct PendingConnections<Id> {
    /// Contains exactly the connections of both pools.
    sources: BTreeMap<Id, Source>,
    peer_addresses: Pool<Id>,
    elsewhere: Pool<Id>,
}

impl<Id: Copy + Ord> PendingConnections<Id> {
    pub(super) fn new(now: Instant) -> Self {
        Self { sources: BTreeMap::new(), peer_addresses: Pool::new(now), elsewhere: Pool::new(now) }
    }

    /// Adds a connection. The caller then removes the [surplus](Self::surplus).
    pub(super) fn insert(&mut self, id: Id, source: Source, now: Instant) {
        self.sources.insert(id, source);
        let slot = Slot { id, deadline: now + ACCEPT_TIMEOUT, is_readable: false };
        self.pool(source.origin).insert(source.address, slot);
    }

    pub(super) fn remove(&mut self, id: Id) {
        if let Some(source) = self.sources.remove(&id) {
            self.pool(source.origin).remove(source.address, id);
        }
    }

    pub(super) fn source(&self, id: Id) -> Option<Source> {
        self.sources.get(&id).copied()
    }

    /// Returns the connection to close if a pool holds more than this many.
    pub(super) fn surplus(&mut self, origin: Origin, slots: usize) -> Option<Id> {
        self.pool(origin).surplus(slots)
    }

    /// Returns a connection whose handshake timed out.
    pub(super) fn expired(&self, now: Instant) -> Option<Id> {
        let mut oldest = self.peer_addresses.oldest().chain(self.elsewhere.oldest());
        oldest.find(|slot| now >= slot.deadline).map(|slot| slot.id)
    }

    /// Notes that a connection needs a time slice.
    pub(super) fn handle_readable(&mut self, id: Id) {
        if let Some(source) = self.source(id) {
            self.pool(source.origin).mark_readable(source.address, id);
        }
    }

    pub(super) fn poll_slice(&mut self, now: Instant) -> Option<TimeSlice<Id>> {
        for origin in [Origin::PeerAddress, Origin::Elsewhere] {
            if let Some(id) = self.pool(origin).take_readable(now) {
                return Some(TimeSlice { id, origin, began: now });
            }
        }
        None
    }

    #[expect(clippy::needless_pass_by_value, reason = "a time slice ends only once")]
    pub(super) fn end_slice(&mut self, slice: TimeSlice<Id>, now: Instant) {
        let length = now.saturating_duration_since(slice.began).min(LONGEST_SLICE);
        self.pool(slice.origin).charge(slice.origin.cost(length), slice.began);
    }

    /// Returns when a connection times out or may get a time slice.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let due = [self.peer_addresses.poll_timeout(), self.elsewhere.poll_timeout()];
        due.into_iter().flatten().min()
    }

    fn pool(&mut self, origin: Origin) -> &mut Pool<Id> {
        match origin {
            Origin::PeerAddress => &mut self.peer_addresses,
            Origin::Elsewhere => &mut self.elsewhere,
        }
    }
}

/// The connections of one origin.
struct Pool<Id> {
    /// The connections of each address, the oldest first. No queue is empty.
    queues: BTreeMap<Option<IpAddr>, VecDeque<Slot<Id>>>,
    /// The number of connections in all queues.
    len: usize,
    /// The time that the previous time slices account for. It may be up to [`BURST`] ahead: a token bucket.
    paid_until: Instant,
}

struct Slot<Id> {
    id: Id,
    deadline: Instant,
    is_readable: bool,
}

impl<Id: Copy + Ord> Pool<Id> {
    fn new(now: Instant) -> Self {
        Self { queues: BTreeMap::new(), len: 0, paid_until: now }
    }

    fn insert(&mut self, address: Option<IpAddr>, slot: Slot<Id>) {
        self.queues.entry(address).or_default().push_back(slot);
        self.len += 1;
    }

    fn remove(&mut self, address: Option<IpAddr>, id: Id) {
        let Some(queue) = self.queues.get_mut(&address) else { return };
        let Some(position) = queue.iter().position(|slot| slot.id == id) else { return };
        queue.remove(position);
        self.len -= 1;
        if queue.is_empty() {
            self.queues.remove(&address);
        }
    }

    /// Returns the oldest connection of each address.
    fn oldest(&self) -> impl Iterator<Item = &Slot<Id>> {
        self.queues.values().filter_map(VecDeque::front)
    }

    /// If there are too many connections, returns the oldest one from the address with the most.
    fn surplus(&self, slots: usize) -> Option<Id> {
        if self.len <= slots {
            return None;
        }
        let rank = |queue: &&VecDeque<Slot<Id>>| (Reverse(queue.len()), queue[0].deadline);
        let longest = self.queues.values().min_by_key(rank)?;
        Some(longest[0].id)
    }

    fn mark_readable(&mut self, address: Option<IpAddr>, id: Id) {
        let Some(queue) = self.queues.get_mut(&address) else { return };
        // Most bytes arrive on new connections.
        if let Some(slot) = queue.iter_mut().rfind(|slot| slot.id == id) {
            slot.is_readable = true;
        }
    }

    /// If there is time, returns the oldest readable connection from the address with the fewest.
    fn take_readable(&mut self, now: Instant) -> Option<Id> {
        if self.paid_until > now + BURST {
            return None;
        }
        let candidates = self.queues.values_mut().filter_map(|queue| {
            let rivals = queue.len();
            let slot = queue.iter_mut().find(|slot| slot.is_readable)?;
            Some((rivals, slot))
        });
        let (_, slot) = candidates.min_by_key(|(rivals, slot)| (*rivals, slot.deadline))?;
        slot.is_readable = false;
        Some(slot.id)
    }

    fn charge(&mut self, cost: Duration, now: Instant) {
        self.paid_until = self.paid_until.max(now) + cost;
    }

    fn poll_timeout(&self) -> Option<Instant> {
        let deadline = self.oldest().map(|slot| slot.deadline).min()?;
        let needs_slice = self.queues.values().flatten().any(|slot| slot.is_readable);
        if !needs_slice {
            return Some(deadline);
        }
        // If the machine only just booted, the clock cannot go back so far.
        let next_slice = self.paid_until.checked_sub(BURST).unwrap_or(self.paid_until);
        Some(deadline.min(next_slice))
    }
}
