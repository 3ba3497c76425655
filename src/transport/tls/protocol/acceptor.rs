//! Handles all incoming TLS connections of a server, and limits the resources that they use.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ServerConnection;

use super::admission::{ConnectionOrigin, ConnectionSource, PendingConnections, TimeSlice};
use super::decrypt;
use super::framing::Deframer;
use super::handshake::{PeerIdentity, PendingHandshake};
use super::peer_addresses::PeerAddresses;
use crate::endpoint::Endpoint;
use crate::id::Pid;
use crate::key::Keyring;
use crate::link::wire;
use crate::rejection::Rejection;
use crate::transport::{ReceivedFrame, RejectedConnection};

/// How long a server that starts with an empty peer list postpones incoming handshakes. The
/// application is probably about to add the peers, and until it does, the server would reject their
/// keys. The delay ends early once a peer is added.
pub(super) const START_GRACE: Duration = Duration::from_secs(1);

/// The shortest time between two DNS lookups of the peers' urls. A connection from an unknown
/// address triggers a lookup, in case a peer has moved there, so anyone could cause a flood of
/// lookups without this limit.
pub(super) const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

/// How many authenticated connections one peer may have open. A peer uses only one at a time, but
/// its earlier connections may still look open here if this server never learned that they were
/// closed.
pub(super) const CONNECTIONS_PER_PEER: usize = 4;

/// Authenticates incoming connections, and decrypts their frames. The caller owns the sockets, and
/// identifies each connection by a value of type `Id`.
///
/// The acceptor decides which connection the caller reads next: see
/// [`poll_readable`](Self::poll_readable) and [`poll_handshake`](Self::poll_handshake).
///
/// After each call of a `handle_*` method, the caller must collect all resulting
/// [actions](Self::poll_action) and [frames](Self::poll_frame).
pub(crate) struct TlsAcceptor<Id> {
    keys: Arc<Keyring>,
    max_body: usize,
    /// Handshakes in progress form two pools: one for the peers' IP addresses, and one for all
    /// other addresses. Each pool has one slot per peer, plus this many spare slots.
    spare_slots: usize,
    addresses: PeerAddresses,
    /// The earliest time for the next DNS lookup of the peers' urls. Lookups are rate-limited,
    /// because any connection from an unknown address triggers one.
    next_lookup: Instant,
    /// All unauthenticated connections.
    admission: PendingConnections<Id>,
    /// The TLS state of each unauthenticated connection. An entry is created only when the
    /// connection's first bytes are read.
    handshakes: BTreeMap<Id, Box<PendingHandshake>>,
    /// No handshake is processed before this time. A server that starts with an empty peer list
    /// would reject every key, so it briefly gives the application time to add the peers.
    opens_at: Instant,
    established: BTreeMap<Id, EstablishedConnection>,
    /// The established connections with bytes to read, in the order in which they are read.
    readable: VecDeque<Id>,
    actions: VecDeque<AcceptorAction<Id>>,
    frames: VecDeque<DecryptedFrame>,
}

/// A frame that is waiting for the caller to take it.
struct DecryptedFrame {
    peer: PeerIdentity,
    received: ReceivedFrame,
    address: Option<IpAddr>,
}

/// An action that the acceptor asks its caller to perform, because the acceptor does no I/O itself.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AcceptorAction<Id> {
    /// Send these bytes on the connection. The vector is never empty.
    Send(Id, Vec<u8>),
    Close(Id),
    Report(RejectedConnection),
    /// Resolve these urls, and store the results in the [`PeerAddresses`].
    LookUp(Vec<(Pid, Endpoint)>),
}

/// An authenticated connection.
struct EstablishedConnection {
    tls: ServerConnection,
    deframer: Deframer,
    peer: PeerIdentity,
    address: Option<IpAddr>,
    heard_at: Instant,
    /// Whether this connection is in the acceptor's `readable` queue.
    is_readable: bool,
}

impl<Id: Copy + Ord> TlsAcceptor<Id> {
    /// Creates an acceptor that allows frame bodies of up to `max_body` bytes.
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

    /// Registers a new, unauthenticated connection. If this exceeds the limit on handshakes in
    /// progress, an older unauthenticated connection is closed.
    pub(crate) fn handle_connected(&mut self, id: Id, address: Option<IpAddr>, now: Instant) {
        let is_peer = address.is_some_and(|address| self.addresses.contains(address, &self.keys));
        let origin =
            if is_peer { ConnectionOrigin::PeerAddress } else { ConnectionOrigin::Elsewhere };
        self.admission.insert(id, ConnectionSource { origin, address }, now);
        if address.is_some() && !is_peer {
            // The address is unknown, but a peer may have moved to it. Resolve the peers' urls
            // again, so that the next connection from such a peer is recognized and gets priority.
            self.request_lookup(now);
        }
        let slots = self.spare_slots + self.keys.peers.len();
        while let Some(surplus) = self.admission.next_to_evict(origin, slots) {
            self.reject(surplus, Rejection::Handshake);
        }
    }

    /// Records that a connection needs to be read, because it has received bytes or the other side
    /// has closed it.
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

    /// Returns the next authenticated connection that the caller should read from, if any is
    /// readable.
    pub(crate) fn poll_readable(&mut self) -> Option<Id> {
        let id = self.readable.pop_front()?;
        self.established.get_mut(&id)?.is_readable = false;
        Some(id)
    }

    /// Picks the connection whose handshake advances next. The caller reads from it once, and then
    /// calls [`end_slice`](Self::end_slice), which deducts the time taken from the CPU budget for
    /// handshakes.
    ///
    /// Returns `None` if no handshake has bytes to read, or if the budget is used up. Also returns
    /// `None` before `opens_at`, while this server waits for the application to add a first peer.
    pub(crate) fn poll_handshake(&mut self, now: Instant) -> Option<TimeSlice<Id>> {
        if now < self.opens_at {
            return None;
        }
        self.admission.poll_slice(now)
    }

    /// Ends the `slice` of time that `poll_handshake` granted for one read. Handshakes may use only
    /// a share of the input thread's time, and the slice's duration counts against that share.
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
                let received = ReceivedFrame {
                    frame: wire::decode(header, body),
                    authenticated: Some(peer.pid),
                };
                self.frames.push_back(DecryptedFrame { peer, received, address });
            })
        });
        if decrypted.is_err() {
            self.reject(id, Rejection::Malformed);
        }
    }

    /// Replaces the keyring. Closes every connection that was authenticated with a key that is no
    /// longer listed, and drops the queued frames from those connections.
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

    /// Returns whether the caller has more input to process: either a decrypted frame is queued, or
    /// an established connection is readable.
    pub(crate) fn has_input(&self) -> bool {
        !self.frames.is_empty() || !self.readable.is_empty()
    }

    /// Returns the time at which the caller must next call [`handle_timeout`](Self::handle_timeout)
    /// and [`poll_handshake`](Self::poll_handshake).
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let due = self.admission.poll_timeout()?;
        Some(due.max(self.opens_at))
    }

    pub(crate) fn poll_action(&mut self) -> Option<AcceptorAction<Id>> {
        self.actions.pop_front()
    }

    /// Returns the next frame, and the address from which it came.
    pub(crate) fn poll_frame(&mut self) -> Option<(ReceivedFrame, Option<IpAddr>)> {
        let DecryptedFrame { received, address, .. } = self.frames.pop_front()?;
        Some((received, address))
    }

    fn request_lookup(&mut self, now: Instant) {
        if now >= self.next_lookup {
            self.next_lookup = now + LOOKUP_INTERVAL;
            self.actions.push_back(AcceptorAction::LookUp(self.addresses.urls(&self.keys)));
        }
    }

    fn continue_handshake(&mut self, id: Id, bytes: &mut &[u8], now: Instant) {
        let Some(source) = self.admission.source(id) else { return };
        let mut handshake = match self.handshakes.remove(&id) {
            Some(begun) => begun,
            None => match PendingHandshake::new(&self.keys) {
                Ok(handshake) => Box::new(handshake),
                Err(_) => return self.reject(id, Rejection::Handshake),
            },
        };
        let mut reply = Vec::new();
        let peer = handshake.handle_bytes(bytes, &self.keys, &mut reply);
        if !reply.is_empty() {
            self.actions.push_back(AcceptorAction::Send(id, reply));
        }
        match peer {
            Ok(None) => {
                self.handshakes.insert(id, handshake);
            }
            Ok(Some(peer)) => {
                self.admission.remove(id);
                self.addresses.set_authenticated(peer.pid, source.address);
                self.free_slot_for(peer.pid);
                let connection = EstablishedConnection {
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

    /// Makes room for a new connection from `peer`. If the peer already has `CONNECTIONS_PER_PEER`
    /// connections, closes the one that has been idle the longest.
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
        self.actions.push_back(AcceptorAction::Report(RejectedConnection { reason, address }));
    }

    fn close(&mut self, id: Id) {
        self.handle_lost(id);
        self.actions.push_back(AcceptorAction::Close(id));
    }
}
