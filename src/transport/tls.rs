//! The transport of a cluster with TLS: [TLS](protocol) on plain TCP and Unix sockets.
//!
//! Each connection carries frames in one direction only. The output thread encrypts and writes. The
//! input thread accepts, reads and decrypts. The output thread cannot wait for socket events, so
//! the input thread also [watches](watcher) the outgoing sockets on its behalf.
//!
//! This module only does the socket I/O. The [`Acceptor`] decides which incoming connections are
//! kept open, and which one is read next.

mod connection;
mod inlet;
mod listener;
mod lookup;
pub(crate) mod protocol;
mod watcher;

use std::io;
use std::sync::Arc;
use std::time::Instant;

use crossbeam_channel::bounded;
use mio::Poll;

use self::connection::TlsOpener;
use self::inlet::TlsInlet;
use self::listener::Listener;
use self::lookup::Lookup;
use self::watcher::Watcher;
use crate::endpoint::Endpoint;
use crate::id::Pid;
use crate::key::Keyring;
use crate::link::Limits;
use crate::open_files;
use crate::transport::net::{Attempt, Launcher, NetOutlet};
use crate::transport::tls::protocol::{Acceptor, PeerAddresses};
use crate::transport::{Binding, Dialer, Outlet};

/// Sets how many incoming handshakes may be in progress, in addition to one per peer. With 4 peers,
/// for example, 256 + 4 may come from the peers' known addresses. Another 256 + 4 may come from all
/// other addresses.
///
/// `listen` caps this constant at an eighth of the process's limit on open files.
const SPARE_SLOTS: usize = 256;

/// Listens on `endpoint`. An incoming connection is accepted only if the client authenticates with
/// a peer's key from `keys`.
pub(crate) fn listen(
    endpoint: &Endpoint,
    keys: &Arc<Keyring>,
    limits: Limits,
) -> io::Result<Binding> {
    let poll = Poll::new()?;
    let (notify, notified) = bounded(1);
    let watcher = Arc::new(Watcher::new(poll.registry().try_clone()?, notify.clone()));
    let addresses = PeerAddresses::default();
    let listener = Listener::bind(endpoint)?;

    let spare_slots = SPARE_SLOTS.min(open_files::limit() / 8);
    let acceptor = Acceptor::new(
        Arc::clone(keys),
        addresses.clone(),
        limits.frames.max,
        spare_slots,
        Instant::now(),
    );
    let lookup = Lookup::new(addresses.clone());
    let inlet = TlsInlet::new(poll, listener, acceptor, lookup, Arc::clone(&watcher))?;
    let waker = inlet.waker();
    let launcher = Launcher::new(notify)?;
    let dialer = TlsDialer { watcher, addresses, launcher, max_held: limits.max_held() };
    Ok(Binding {
        dialer: Box::new(dialer),
        inlet: Box::new(inlet),
        waker: Box::new(waker),
        notified,
    })
}

struct TlsDialer {
    watcher: Arc<Watcher>,
    addresses: PeerAddresses,
    launcher: Launcher,
    max_held: usize,
}

impl Dialer for TlsDialer {
    fn outlet(&self, peer: Pid, url: &Endpoint, keys: Option<&Arc<Keyring>>) -> Box<dyn Outlet> {
        self.addresses.set_url(peer, url);
        let opener = TlsOpener {
            peer,
            url: url.clone(),
            watcher: Arc::clone(&self.watcher),
            addresses: self.addresses.clone(),
            max_held: self.max_held,
        };
        let attempt = Attempt::new(peer, url, Arc::new(opener), keys.cloned());
        Box::new(NetOutlet::new(attempt, self.launcher.clone()))
    }
}

#[cfg(test)]
mod tests;
