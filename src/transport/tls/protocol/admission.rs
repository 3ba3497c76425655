//! Protects the server against floods of unauthenticated connections. This module decides which of
//! these connections are kept open, and when each may use CPU time for its handshake.
//!
//! There are two pools, one for each [`ConnectionOrigin`]: connections from known addresses of
//! peers, and connections from elsewhere. Each pool has its own connection limit and its own CPU
//! time budget, so a flood from elsewhere cannot evict or starve a handshake from a peer's address.
//!
//! Within a pool, the address with the most connections is the first to have a connection evicted,
//! and the last to get CPU time. A flood from a few addresses therefore cannot lock out even a peer
//! whose address is not known yet.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::transport::ACCEPT_TIMEOUT;

/// The period for which handshakes may use their CPU time budget in one burst. The budget is a
/// share of the input thread's time. With a share of a tenth, for example, a burst can take a tenth
/// of this period, which is 50 ms of CPU time.
const BURST: Duration = Duration::from_millis(500);

/// The most time that is charged for one handshake step to the CPU time budget for handshakes. A
/// step never needs this much CPU time, so a longer measurement means that the thread was
/// descheduled during the step.
const LONGEST_SLICE: Duration = Duration::from_millis(5);

/// Whether a connection comes from a known IP address of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionOrigin {
    PeerAddress,
    Elsewhere,
}

impl ConnectionOrigin {
    /// Returns how long it takes to earn the CPU time `slice` for handshakes of this origin.
    ///
    /// Handshakes from the peers' addresses may use a quarter of the input thread's time, so they
    /// earn 1 ms of CPU time every 4 ms. Handshakes from elsewhere may use a tenth.
    fn cost(self, slice: Duration) -> Duration {
        match self {
            Self::PeerAddress => slice * 4,
            Self::Elsewhere => slice * 10,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ConnectionSource {
    pub(super) origin: ConnectionOrigin,
    /// The IP address from which the connection comes, or `None` for a Unix socket.
    pub(super) address: Option<IpAddr>,
}

/// Permission to read once from an unauthenticated connection, and to process the bytes. The time
/// that this takes counts against a budget, so that a flood of handshakes cannot hog the CPU.
#[must_use = "its time counts only when it is ended"]
pub(crate) struct TimeSlice<Id> {
    pub(crate) id: Id,
    origin: ConnectionOrigin,
    began: Instant,
}

/// All unauthenticated connections of a server. The caller identifies each connection by a value of
/// type `Id`.
pub(super) struct PendingConnections<Id> {
    /// Where each connection comes from. The source's `origin` selects the pool that holds the
    /// connection, and its IP address selects the queue within that pool.
    sources: BTreeMap<Id, ConnectionSource>,
    peer_addresses: HandshakePool<Id>,
    elsewhere: HandshakePool<Id>,
}

impl<Id: Copy + Ord> PendingConnections<Id> {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            sources: BTreeMap::new(),
            peer_addresses: HandshakePool::new(now),
            elsewhere: HandshakePool::new(now),
        }
    }

    /// Adds a connection without checking the limit on unauthenticated connections. To enforce the
    /// limit, the caller must then close the connections that
    /// [`next_to_evict`](Self::next_to_evict) returns.
    pub(super) fn insert(&mut self, id: Id, source: ConnectionSource, now: Instant) {
        self.sources.insert(id, source);
        let slot = HandshakeSlot { id, deadline: now + ACCEPT_TIMEOUT, is_readable: false };
        self.pool(source.origin).insert(source.address, slot);
    }

    pub(super) fn remove(&mut self, id: Id) {
        if let Some(source) = self.sources.remove(&id) {
            self.pool(source.origin).remove(source.address, id);
        }
    }

    pub(super) fn source(&self, id: Id) -> Option<ConnectionSource> {
        self.sources.get(&id).copied()
    }

    /// Returns the connection to evict if the pool for `origin` holds more than `slots`
    /// connections.
    pub(super) fn next_to_evict(&mut self, origin: ConnectionOrigin, slots: usize) -> Option<Id> {
        self.pool(origin).next_to_evict(slots)
    }

    /// Returns a connection whose handshake timed out.
    pub(super) fn expired(&self, now: Instant) -> Option<Id> {
        let mut oldest = self.peer_addresses.oldest().chain(self.elsewhere.oldest());
        oldest.find(|slot| now >= slot.deadline).map(|slot| slot.id)
    }

    /// Records that a connection is readable, so that it gets a turn to be read.
    pub(super) fn handle_readable(&mut self, id: Id) {
        if let Some(source) = self.source(id) {
            self.pool(source.origin).mark_readable(source.address, id);
        }
    }

    pub(super) fn poll_slice(&mut self, now: Instant) -> Option<TimeSlice<Id>> {
        for origin in [ConnectionOrigin::PeerAddress, ConnectionOrigin::Elsewhere] {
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

    /// Returns the next time at which a handshake times out or can continue. A handshake can
    /// continue when it has bytes to read, and the CPU time budget for handshakes allows another
    /// step.
    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let due = [self.peer_addresses.poll_timeout(), self.elsewhere.poll_timeout()];
        due.into_iter().flatten().min()
    }

    fn pool(&mut self, origin: ConnectionOrigin) -> &mut HandshakePool<Id> {
        match origin {
            ConnectionOrigin::PeerAddress => &mut self.peer_addresses,
            ConnectionOrigin::Elsewhere => &mut self.elsewhere,
        }
    }
}

/// The unauthenticated connections of one [`ConnectionOrigin`]: either those from the peers'
/// addresses, or all others. They share a connection limit and a CPU time budget.
struct HandshakePool<Id> {
    /// The connections of each address, the oldest first. No queue is empty.
    queues: BTreeMap<Option<IpAddr>, VecDeque<HandshakeSlot<Id>>>,
    /// The number of connections in all queues.
    len: usize,
    /// Limits this pool's share of the input thread's time. With a share of a tenth, for example, a
    /// handshake step of 1 ms moves `paid_until` 10 ms later. While `paid_until` is more than
    /// [`BURST`] in the future, no connection in the pool is read.
    paid_until: Instant,
}

struct HandshakeSlot<Id> {
    id: Id,
    deadline: Instant,
    is_readable: bool,
}

impl<Id: Copy + Ord> HandshakePool<Id> {
    fn new(now: Instant) -> Self {
        Self { queues: BTreeMap::new(), len: 0, paid_until: now }
    }

    fn insert(&mut self, address: Option<IpAddr>, slot: HandshakeSlot<Id>) {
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
    fn oldest(&self) -> impl Iterator<Item = &HandshakeSlot<Id>> {
        self.queues.values().filter_map(VecDeque::front)
    }

    /// Returns the connection to evict if the pool holds more than `slots` connections. It picks
    /// the address that has the most connections, and returns that address's oldest connection.
    fn next_to_evict(&self, slots: usize) -> Option<Id> {
        if self.len <= slots {
            return None;
        }
        let rank = |queue: &&VecDeque<HandshakeSlot<Id>>| (Reverse(queue.len()), queue[0].deadline);
        let longest = self.queues.values().min_by_key(rank)?;
        Some(longest[0].id)
    }

    fn mark_readable(&mut self, address: Option<IpAddr>, id: Id) {
        let Some(queue) = self.queues.get_mut(&address) else { return };
        // Search from the back, because the connection that has become readable is usually one of
        // the newest.
        if let Some(slot) = queue.iter_mut().rfind(|slot| slot.id == id) {
            slot.is_readable = true;
        }
    }

    /// Returns the readable connection to read next, unless this pool's handshakes have used up
    /// their CPU time. The IP address with the fewest connections goes first, so that a flood from
    /// one address cannot starve the others. Within an address, the oldest connection goes first.
    fn take_readable(&mut self, now: Instant) -> Option<Id> {
        if self.paid_until > now + BURST {
            return None;
        }
        let candidates = self.queues.values_mut().filter_map(|queue| {
            let count = queue.len();
            let slot = queue.iter_mut().find(|slot| slot.is_readable)?;
            Some((count, slot))
        });
        let (_, slot) = candidates.min_by_key(|(count, slot)| (*count, slot.deadline))?;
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
        // The subtraction can fail just after the machine has booted, because an `Instant` may be
        // unable to represent a time before the boot.
        let next_slice = self.paid_until.checked_sub(BURST).unwrap_or(self.paid_until);
        Some(deadline.min(next_slice))
    }
}
