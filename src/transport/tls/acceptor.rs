//! The receiving ends of all TLS connections of a server, and their limits.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ServerConnection;

use super::decrypt;
use super::framing::Deframer;
use super::handshake::{Handshake, PeerIdentity};
use crate::event::Rejection;
use crate::id::Pid;
use crate::key::Keyring;
use crate::link::wire;
use crate::transport::{Received, Rejected};

/// The longest time for a handshake.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// How many handshakes may be in progress, beside one for each peer.
pub(super) const SPARE_HANDSHAKES: usize = 256;

/// How many connections a peer may have. It uses one, but the loss of earlier ones can go unnoticed.
pub(super) const CONNECTIONS_PER_PEER: usize = 4;

/// Authenticates incoming connections, and decrypts their frames. An `Id` names a connection.
///
/// After each input, the caller takes all [actions](Self::poll_action) and [frames](Self::poll_frame).
pub(crate) struct Acceptor<Id> {
    keys: Arc<Keyring>,
    max_body: usize,
    pending: BTreeMap<Id, Box<Pending>>,
    established: BTreeMap<Id, Established>,
    actions: VecDeque<Action<Id>>,
    frames: VecDeque<Decrypted>,
}

/// A frame that the caller has not taken yet.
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
}

/// An unauthenticated connection.
struct Pending {
    handshake: Handshake,
    address: Option<IpAddr>,
    deadline: Instant,
}

/// An authenticated connection.
struct Established {
    tls: ServerConnection,
    deframer: Deframer,
    peer: PeerIdentity,
    address: Option<IpAddr>,
    heard_at: Instant,
}

impl<Id: Copy + Ord> Acceptor<Id> {
    /// Accepts frames whose bodies have up to `max_body` bytes.
    pub(crate) fn new(keys: Arc<Keyring>, max_body: usize) -> Self {
        Self {
            keys,
            max_body,
            pending: BTreeMap::new(),
            established: BTreeMap::new(),
            actions: VecDeque::new(),
            frames: VecDeque::new(),
        }
    }

    /// Returns whether this connection is open.
    pub(crate) fn contains(&self, id: Id) -> bool {
        self.pending.contains_key(&id) || self.established.contains_key(&id)
    }

    pub(crate) fn handle_connected(&mut self, id: Id, address: Option<IpAddr>, now: Instant) {
        let Ok(handshake) = Handshake::new(&self.keys) else {
            self.reject(id, Rejection::Handshake, address);
            return;
        };
        let deadline = now + HANDSHAKE_TIMEOUT;
        self.pending.insert(id, Box::new(Pending { handshake, address, deadline }));
        self.limit_handshakes();
    }

    pub(crate) fn handle_lost(&mut self, id: Id) {
        self.pending.remove(&id);
        self.established.remove(&id);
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
            self.reject(id, Rejection::Malformed, address);
        }
    }

    /// Uses these keys from now on. Closes the connections of revoked keys, and drops their frames.
    pub(crate) fn handle_keys(&mut self, keys: Arc<Keyring>) {
        self.frames.retain(|frame| frame.peer.is_listed(&keys));
        let revoked = self.established.iter().filter(|(_, it)| !it.peer.is_listed(&keys));
        let revoked: Vec<_> = revoked.map(|(id, it)| (*id, it.address)).collect();
        for (id, address) in revoked {
            self.reject(id, Rejection::UnlistedKey, address);
        }
        self.keys = keys;
    }

    /// Closes the connections whose handshake has timed out.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        let expired = self.pending.iter().filter(|(_, it)| now >= it.deadline);
        let expired: Vec<_> = expired.map(|(id, it)| (*id, it.address)).collect();
        for (id, address) in expired {
            self.reject(id, Rejection::Handshake, address);
        }
    }

    /// Returns when to call [`handle_timeout`](Self::handle_timeout).
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.pending.values().map(|pending| pending.deadline).min()
    }

    pub(crate) fn poll_action(&mut self) -> Option<Action<Id>> {
        self.actions.pop_front()
    }

    /// Returns the next frame, and the address from which it came.
    pub(crate) fn poll_frame(&mut self) -> Option<(Received, Option<IpAddr>)> {
        let Decrypted { received, address, .. } = self.frames.pop_front()?;
        Some((received, address))
    }

    fn continue_handshake(&mut self, id: Id, bytes: &mut &[u8], now: Instant) {
        let Some(mut pending) = self.pending.remove(&id) else { return };
        let address = pending.address;
        let mut reply = Vec::new();
        let peer = pending.handshake.handle_bytes(bytes, &self.keys, &mut reply);
        if !reply.is_empty() {
            self.actions.push_back(Action::Send(id, reply));
        }
        match peer {
            Ok(None) => {
                self.pending.insert(id, pending);
            }
            Ok(Some(peer)) => {
                self.make_room_for(peer.pid);
                let tls = pending.handshake.into_connection();
                let deframer = Deframer::new(self.max_body);
                let connection = Established { tls, deframer, peer, address, heard_at: now };
                self.established.insert(id, connection);
            }
            Err(reason) => self.reject(id, reason, address),
        }
    }

    /// If there are too many handshakes, closes the oldest one of the address that has the most. So a
    /// flood from one address does not displace a peer at another one.
    fn limit_handshakes(&mut self) {
        if self.pending.len() <= SPARE_HANDSHAKES + self.keys.peers.len() {
            return;
        }
        let mut counts = BTreeMap::<_, usize>::new();
        for pending in self.pending.values() {
            *counts.entry(pending.address).or_default() += 1;
        }
        let rank = |pending: &Pending| (Reverse(counts.get(&pending.address)), pending.deadline);
        if let Some((id, pending)) = self.pending.iter().min_by_key(|(_, pending)| rank(pending)) {
            self.reject(*id, Rejection::Handshake, pending.address);
        }
    }

    /// If a peer may not have another connection, closes the one that has been idle longest.
    fn make_room_for(&mut self, peer: Pid) {
        let connections = self.established.iter().filter(|(_, it)| it.peer.pid == peer);
        if connections.clone().count() < CONNECTIONS_PER_PEER {
            return;
        }
        if let Some((id, _)) = connections.min_by_key(|(_, it)| it.heard_at) {
            self.close(*id);
        }
    }

    fn reject(&mut self, id: Id, reason: Rejection, address: Option<IpAddr>) {
        self.close(id);
        self.actions.push_back(Action::Report(Rejected { reason, address }));
    }

    fn close(&mut self, id: Id) {
        self.handle_lost(id);
        self.actions.push_back(Action::Close(id));
    }
}
