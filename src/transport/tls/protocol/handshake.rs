//! The handshake of one incoming connection.

use std::io::{self, Write};
use std::sync::Arc;

use rustls::{Error, ServerConnection};

use super::config::{self, UNLISTED_KEY};
use super::{CONFIRMATION, ZMTP_SIGNATURE, feed, proven_key, take_output};
use crate::id::Pid;
use crate::key::{Keyring, PublicKey};
use crate::rejection::Rejection;

/// How many bytes a client may send before it is authenticated. A peer needs less than 1 KiB.
const MAX_BYTES: usize = 16 * 1024;

/// A connection whose client is not authenticated yet.
pub(super) struct PendingHandshake {
    tls: ServerConnection,
    received_bytes: usize,
}

/// A peer, and the key that it authenticated with.
#[derive(Clone, Copy)]
pub(super) struct PeerIdentity {
    pub(super) pid: Pid,
    key: PublicKey,
}

impl PeerIdentity {
    pub(super) fn is_listed(&self, keys: &Keyring) -> bool {
        keys.owner(self.key) == Some(self.pid)
    }
}

impl PendingHandshake {
    pub(super) fn new(keys: &Arc<Keyring>) -> Result<Self, Error> {
        let tls = ServerConnection::new(Arc::new(config::server(keys)?))?;
        Ok(Self { tls, received_bytes: 0 })
    }

    /// Continues the handshake with `bytes`, and advances the slice past the bytes that were
    /// consumed. Returns the peer's identity once the handshake is complete. The bytes to send to
    /// the client are stored in `reply`. The caller should send them even after an error, because
    /// they may contain a TLS alert.
    pub(super) fn handle_bytes(
        &mut self,
        bytes: &mut &[u8],
        keys: &Keyring,
        reply: &mut Vec<u8>,
    ) -> Result<Option<PeerIdentity>, Rejection> {
        // A client whose very first byte is `ZMTP_SIGNATURE` speaks libzmq's protocol instead of
        // TLS. Reject it without sending a TLS alert, because libzmq would mistake the alert for a
        // greeting of its own protocol.
        if self.received_bytes == 0 && bytes.first() == Some(&ZMTP_SIGNATURE) {
            return Err(Rejection::OtherSecurity);
        }
        self.received_bytes += bytes.len();
        if self.received_bytes > MAX_BYTES {
            return Err(Rejection::Handshake);
        }
        let peer = self.authenticate(bytes, keys);
        *reply = take_output(&mut self.tls).map_err(|error| rejection(&error))?;
        peer.map_err(|error| rejection(&error))
    }

    /// Returns the TLS session of a completed handshake, from which the caller then reads frames.
    pub(super) fn into_connection(self) -> ServerConnection {
        self.tls
    }

    fn authenticate(
        &mut self,
        bytes: &mut &[u8],
        keys: &Keyring,
    ) -> io::Result<Option<PeerIdentity>> {
        while self.tls.is_handshaking() {
            if bytes.is_empty() {
                return Ok(None);
            }
            feed(&mut self.tls, bytes)?;
        }
        // rustls verified the key against the keyring as it was when the handshake began. Check it
        // against the current keyring too, because the key may have been revoked since then.
        let identify = |key| keys.owner(key).map(|pid| PeerIdentity { pid, key });
        let peer = proven_key(&self.tls).and_then(identify);
        let peer = peer.ok_or_else(|| io::Error::other(UNLISTED_KEY))?;
        self.tls.writer().write_all(&[CONFIRMATION])?;
        Ok(Some(peer))
    }
}

/// Returns the rejection reason to report for a handshake error. An alert from the client always
/// counts as a generic handshake failure, whatever reason it states, because an unauthenticated
/// client can send any alert.
fn rejection(error: &io::Error) -> Rejection {
    match error.get_ref().and_then(|error| error.downcast_ref()) {
        Some(Error::InvalidCertificate(_) | Error::NoCertificatesPresented) => {
            Rejection::UnlistedKey
        }
        _ => Rejection::Handshake,
    }
}
