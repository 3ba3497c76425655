//! The transport of a cluster with TLS: [TLS](protocol) on plain TCP and Unix sockets.
//!
//! Each connection carries frames in one direction only. The output thread encrypts and writes. The
//! input thread accepts, reads and decrypts. The output thread cannot wait for socket events, so
//! the input thread also [watches](watcher) the outgoing sockets on its behalf.
//!
//! This module only does the socket I/O. The [`TlsAcceptor`] decides which incoming connections are
//! kept open, and which one is read next.

mod connection;
mod frame_receiver;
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
use self::frame_receiver::TlsFrameReceiver;
use self::listener::Listener;
use self::lookup::AddressLookup;
use self::watcher::SocketWatcher;
use crate::endpoint::Endpoint;
use crate::id::Pid;
use crate::key::Keyring;
use crate::link::LinkLimits;
use crate::open_files;
use crate::transport::net::{AttemptLauncher, ConnectAttempt, NetFrameSender};
use crate::transport::tls::protocol::{PeerAddresses, TlsAcceptor};
use crate::transport::{Dialer, FrameSender, TransportBinding};

/// How many incoming handshakes may be in progress, in addition to one per peer. The limit applies
/// separately to the peers' known addresses and to all other addresses. With 4 peers, for example,
/// each of the two groups may have 256 + 4 handshakes.
///
/// `listen` caps this constant at an eighth of the process's limit on open files.
const SPARE_SLOTS: usize = 256;

/// Listens on `endpoint`. An incoming connection is accepted only if the client authenticates with
/// a peer's key from `keys`.
pub(crate) fn listen(
    endpoint: &Endpoint,
    keys: &Arc<Keyring>,
    limits: LinkLimits,
) -> io::Result<TransportBinding> {
    let poll = Poll::new()?;
    let (notify, notified) = bounded(1);
    let watcher = Arc::new(SocketWatcher::new(poll.registry().try_clone()?, notify.clone()));
    let addresses = PeerAddresses::default();
    let listener = Listener::bind(endpoint)?;

    let spare_slots = SPARE_SLOTS.min(open_files::limit() / 8);
    let acceptor = TlsAcceptor::new(
        Arc::clone(keys),
        addresses.clone(),
        limits.frames.max,
        spare_slots,
        Instant::now(),
    );
    let lookup = AddressLookup::new(addresses.clone());
    let frame_receiver =
        TlsFrameReceiver::new(poll, listener, acceptor, lookup, Arc::clone(&watcher))?;
    let waker = frame_receiver.waker();
    let launcher = AttemptLauncher::new(notify)?;
    let dialer =
        TlsDialer { watcher, addresses, launcher, max_queued_bytes: limits.max_queued_bytes() };
    Ok(TransportBinding {
        dialer: Box::new(dialer),
        frame_receiver: Box::new(frame_receiver),
        waker: Box::new(waker),
        notified,
    })
}

struct TlsDialer {
    watcher: Arc<SocketWatcher>,
    addresses: PeerAddresses,
    launcher: AttemptLauncher,
    max_queued_bytes: usize,
}

impl Dialer for TlsDialer {
    fn frame_sender(
        &self,
        peer: Pid,
        url: &Endpoint,
        keys: Option<&Arc<Keyring>>,
    ) -> Box<dyn FrameSender> {
        self.addresses.set_url(peer, url);
        let opener = TlsOpener {
            peer,
            url: url.clone(),
            watcher: Arc::clone(&self.watcher),
            addresses: self.addresses.clone(),
            max_queued_bytes: self.max_queued_bytes,
        };
        let attempt = ConnectAttempt::new(peer, url, Arc::new(opener), keys.cloned());
        Box::new(NetFrameSender::new(attempt, self.launcher.clone()))
    }
}

#[cfg(test)]
mod tests;
