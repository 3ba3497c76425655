//! The receiving ends of all TLS connections of a server, and their limits.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ServerConnection;

use super::admission::{Origin, PendingConnections, Source, TimeSlice};
use super::decrypt;
use super::framing::Deframer;
use super::handshake::{Handshake, PeerIdentity};
use super::peer_addresses::PeerAddresses;
use crate::event::Rejection;
use crate::id::Pid;
use crate::key::Keyring;
use crate::link::wire;
use crate::transport::{Received, Rejected};

/// How long a server that starts without peers waits for them before it begins handshakes. It would
/// reject every key meanwhile, also those that its application is about to list.
pub(super) const START_GRACE: Duration = Duration::from_secs(1);

/// The shortest time between two lookups of the peers' urls. Anyone can cause one.
pub(super) const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

/// How many connections a peer may keep open. It uses one, but the loss of earlier ones can go unnoticed.
pub(super) const CONNECTIONS_PER_PEER: usize = 4;

/// Authenticates incoming connections, and decrypts their frames. An `Id` names a connection.
///
/// The acceptor decides which connection the caller reads next: see [`poll_readable`](Self::poll_readable)
/// and [`poll_handshake`](Self::poll_handshake).
///
/// After each input, the caller takes all [actions](Self::poll_action) and [frames](Self::poll_frame).
pub(crate) struct Acceptor<Id> {
    keys: Arc<Keyring>,
    max_body: usize,
    /// How many handshakes of each origin may be in progress, beside one for each peer.
    spare_slots: usize,
    addresses: PeerAddresses,
    /// The urls of the peers are not looked up before this time.
    next_lookup: Instant,
    /// All unauthenticated connections.
    admission: PendingConnections<Id>,
    /// Those of them that already got a time slice.
    handshakes: BTreeMap<Id, Box<Handshake>>,
    /// No handshake gets a time slice before this time.
    opens_at: Instant,
    established: BTreeMap<Id, Established>,
    /// The established connections with bytes to read, in the order in which they are read.
    readable: VecDeque<Id>,
    actions: VecDeque<Action<Id>>,
    frames: VecDeque<Decrypted>,
}

/// A frame that is waiting for the caller to take it.
struct Decrypted {
    peer: PeerIdentity,
    received: Received,
    address: Option<IpAddr>,
}

/// A task for the owner of the socket.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Action<Id> {
    /// Send these bytes. There is at least one.
    Send(Id, Vec<u8>),
    Close(Id),
    Report(Rejected),
    /// Look up these urls, and note the results in the [`PeerAddresses`].
    LookUp(Vec<(Pid, String)>),
}

/// An authenticated connection.
struct Established {
    tls: ServerConnection,
    deframer: Deframer,
    peer: PeerIdentity,
    address: Option<IpAddr>,
    heard_at: Instant,
    /// Whether it is in the queue of readable connections.
    is_readable: bool,
}

impl<Id: Copy + Ord> Acceptor<Id> {
    /// Accepts frames whose bodies are up to `max_body` bytes long.
    pub(crate) fn new(
        keys: Arc<Keyring>,
        addresses: PeerAddresses,
        max_body: usize,
        spare_slots: usize,
        now: Instant,
    ) -> Self {
        let opens_at = if keys.peers.is_empty() { now + START_GRACE } else { now };
        Self {
            keys,
            max_body,
            spare_slots,
            addresses,
            next_lookup: now,
            admission: PendingConnections::new(now),
            handshakes: BTreeMap::new(),
            opens_at,
            established: BTreeMap::new(),
            readable: VecDeque::new(),
            actions: VecDeque::new(),
            frames: VecDeque::new(),
        }
    }

    /// Admits a new connection. If all slots are taken, closes another connection.
    pub(crate) fn handle_connected(&mut self, id: Id, address: Option<IpAddr>, now: Instant) {
        let is_peer = address.is_some_and(|address| self.addresses.contains(address, &self.keys));
        let origin = if is_peer { Origin::PeerAddress } else { Origin::Elsewhere };
        self.admission.insert(id, Source { origin, address }, now);
        if address.is_some() && !is_peer {
            // A peer may have moved to this address. Its next connection then gets priority.
            self.request_lookup(now);
        }
        let slots = self.spare_slots + self.keys.peers.len();
        while let Some(surplus) = self.admission.surplus(origin, slots) {
            self.reject(surplus, Rejection::Handshake);
        }
    }

    /// Notes that a connection is readable, or was closed.
    pub(crate) fn handle_readable(&mut self, id: Id) {
        let Some(connection) = self.established.get_mut(&id) else {
            self.admission.handle_readable(id);
            return;
        };
        if !connection.is_readable {
            connection.is_readable = true;
            self.readable.push_back(id);
        }
    }

    /// Returns the established connection that the caller reads next.
    pub(crate) fn poll_readable(&mut self) -> Option<Id> {
        let id = self.readable.pop_front()?;
        self.established.get_mut(&id)?.is_readable = false;
        Some(id)
    }

    /// Returns the unauthenticated connection that the caller reads next, unless the handshakes' share of the time is
    /// used up. The caller then calls [`end_slice`](Self::end_slice).
    pub(crate) fn poll_handshake(&mut self, now: Instant) -> Option<TimeSlice<Id>> {
        if now < self.opens_at {
            return None;
        }
        self.admission.poll_slice(now)
    }

    /// Charges the length of a time slice to its pool.
    pub(crate) fn end_slice(&mut self, slice: TimeSlice<Id>, now: Instant) {
        self.admission.end_slice(slice, now);
    }

    pub(crate) fn handle_lost(&mut self, id: Id) {
        self.admission.remove(id);
        self.handshakes.remove(&id);
        if self.established.remove(&id).is_some() {
            self.readable.retain(|readable| *readable != id);
        }
    }

    /// Handles the next bytes of a connection. Ignores them if the connection is closed.
    pub(crate) fn handle_bytes(&mut self, id: Id, mut bytes: &[u8], now: Instant) {
        self.continue_handshake(id, &mut bytes, now);
        let Some(connection) = self.established.get_mut(&id) else { return };
        connection.heard_at = now;
        let peer = connection.peer;
        let address = connection.address;
        let decrypted = decrypt(&mut connection.tls, bytes, |plaintext| {
            connection.deframer.push(plaintext, |header, body| {
                let received =
                    Received { frame: wire::decode(header, body), authenticated: Some(peer.pid) };
                self.frames.push_back(Decrypted { peer, received, address });
            })
        });
        if decrypted.is_err() {
            self.reject(id, Rejection::Malformed);
        }
    }

    /// Uses these keys from now on. Closes the connections of revoked keys, and drops their frames.
    pub(crate) fn handle_keys(&mut self, keys: Arc<Keyring>, now: Instant) {
        self.frames.retain(|frame| frame.peer.is_listed(&keys));
        let revoked = self.established.iter().filter(|(_, it)| !it.peer.is_listed(&keys));
        let revoked: Vec<Id> = revoked.map(|(id, _)| *id).collect();
        for id in revoked {
            self.reject(id, Rejection::UnlistedKey);
        }
        if !keys.peers.is_empty() {
            self.opens_at = now;
        }
        self.keys = keys;
    }

    /// Closes the connections whose handshake timed out.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        while let Some(id) = self.admission.expired(now) {
            self.reject(id, Rejection::Handshake);
        }
    }

    /// Returns whether there are frames, or established connections with bytes.
    pub(crate) fn has_input(&self) -> bool {
        !self.frames.is_empty() || !self.readable.is_empty()
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout) and
    /// [`poll_handshake`](Self::poll_handshake).
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let due = self.admission.poll_timeout()?;
        Some(due.max(self.opens_at))
    }

    pub(crate) fn poll_action(&mut self) -> Option<Action<Id>> {
        self.actions.pop_front()
    }

    /// Returns the next frame, and the address from which it came.
    pub(crate) fn poll_frame(&mut self) -> Option<(Received, Option<IpAddr>)> {
        let Decrypted { received, address, .. } = self.frames.pop_front()?;
        Some((received, address))
    }

    fn request_lookup(&mut self, now: Instant) {
        if now >= self.next_lookup {
            self.next_lookup = now + LOOKUP_INTERVAL;
            self.actions.push_back(Action::LookUp(self.addresses.urls(&self.keys)));
        }
    }

    fn continue_handshake(&mut self, id: Id, bytes: &mut &[u8], now: Instant) {
        let Some(source) = self.admission.source(id) else { return };
        let mut handshake = match self.handshakes.remove(&id) {
            Some(begun) => begun,
            None => match Handshake::new(&self.keys) {
                Ok(handshake) => Box::new(handshake),
                Err(_) => return self.reject(id, Rejection::Handshake),
            },
        };
        let mut reply = Vec::new();
        let peer = handshake.handle_bytes(bytes, &self.keys, &mut reply);
        if !reply.is_empty() {
            self.actions.push_back(Action::Send(id, reply));
        }
        match peer {
            Ok(None) => {
                self.handshakes.insert(id, handshake);
            }
            Ok(Some(peer)) => {
                self.admission.remove(id);
                self.addresses.set_authenticated(peer.pid, source.address);
                self.free_slot_for(peer.pid);
                let connection = Established {
                    tls: handshake.into_connection(),
                    deframer: Deframer::new(self.max_body),
                    peer,
                    address: source.address,
                    heard_at: now,
                    is_readable: false,
                };
                self.established.insert(id, connection);
            }
            Err(reason) => self.reject(id, reason),
        }
    }

    /// Closes the longest idle connection of a peer that reached its limit.
    fn free_slot_for(&mut self, peer: Pid) {
        let connections = self.established.iter().filter(|(_, it)| it.peer.pid == peer);
        if connections.clone().count() < CONNECTIONS_PER_PEER {
            return;
        }
        if let Some((id, _)) = connections.min_by_key(|(_, it)| it.heard_at) {
            self.close(*id);
        }
    }

    fn reject(&mut self, id: Id, reason: Rejection) {
        let address = match self.established.get(&id) {
            Some(connection) => connection.address,
            None => self.admission.source(id).and_then(|source| source.address),
        };
        self.close(id);
        self.actions.push_back(Action::Report(Rejected { reason, address }));
    }

    fn close(&mut self, id: Id) {
        self.handle_lost(id);
        self.actions.push_back(Action::Close(id));
    }
}
