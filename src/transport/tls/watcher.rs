//! Lets the input thread watch the sockets of the output thread.
//!
//! The output thread blocks on channels, so it cannot wait for a socket at the same time. The input
//! thread therefore wakes the output thread when an outgoing socket becomes writable again or is
//! closed.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_channel::Sender;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use socket2::Socket;

use crate::sync::Mutex;

/// Returns the token that identifies a socket in mio's events. The token is the socket's descriptor
/// number, so it is unique among open sockets. If the number is reused, a late event for the closed
/// socket is attributed to the new socket. This is harmless, because it only causes an unnecessary
/// read.
pub(super) fn token(socket: &impl AsFd) -> Token {
    Token(socket.as_fd().as_raw_fd().unsigned_abs() as usize)
}

/// Passes the events of outgoing sockets to the output thread.
pub(super) struct SocketWatcher {
    registry: Registry,
    /// For each socket, whether an event is waiting for the output thread.
    flags: Mutex<BTreeMap<Token, Arc<AtomicBool>>>,
    /// Wakes the output thread.
    notify: Sender<()>,
}

impl SocketWatcher {
    pub(super) fn new(registry: Registry, notify: Sender<()>) -> Self {
        Self { registry, flags: Mutex::default(), notify }
    }

    /// If `token` belongs to an outgoing socket, records that the socket has an event, and wakes
    /// the output thread.
    pub(super) fn handle_event(&self, token: Token) {
        if let Some(has_event) = self.flags.lock().get(&token) {
            has_event.store(true, Ordering::SeqCst);
            // If the channel is full, a wake-up is already pending, so no second one is needed.
            let _ = self.notify.try_send(());
        }
    }
}

/// A non-blocking outgoing socket that the input thread watches.
pub(super) struct WatchedSocket {
    socket: Socket,
    watcher: Arc<SocketWatcher>,
    has_event: Arc<AtomicBool>,
    interest: Interest,
}

impl WatchedSocket {
    /// Registers the socket with the input thread, which then reports when the socket becomes
    /// readable or is closed.
    pub(super) fn new(socket: Socket, watcher: Arc<SocketWatcher>) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let token = token(&socket);
        let descriptor = socket.as_raw_fd();
        let has_event = Arc::default();
        // Share `has_event` before registering the socket. Otherwise the input thread could get an
        // event for the socket, have nowhere to record it, and discard it.
        watcher.flags.lock().insert(token, Arc::clone(&has_event));
        let watched = Self { socket, watcher, has_event, interest: Interest::READABLE };
        watched.watcher.registry.register(&mut SourceFd(&descriptor), token, watched.interest)?;
        Ok(watched)
    }

    pub(super) fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Returns whether there was an event since the last call.
    pub(super) fn take_event(&self) -> bool {
        self.has_event.swap(false, Ordering::SeqCst)
    }

    /// Asks for an event when the socket becomes writable. If the socket is already writable, the
    /// event fires at once.
    pub(super) fn watch_writable(&mut self) -> io::Result<()> {
        self.set_interest(Interest::READABLE | Interest::WRITABLE)
    }

    /// Stops asking for an event when the socket becomes writable. Otherwise a Unix socket would
    /// cause an unnecessary wake-up each time the other side reads.
    pub(super) fn ignore_writable(&mut self) -> io::Result<()> {
        self.set_interest(Interest::READABLE)
    }

    fn set_interest(&mut self, interest: Interest) -> io::Result<()> {
        if interest == self.interest {
            return Ok(());
        }
        self.interest = interest;
        let descriptor = self.socket.as_raw_fd();
        self.watcher.registry.reregister(&mut SourceFd(&descriptor), token(&self.socket), interest)
    }
}

impl Drop for WatchedSocket {
    /// Stops the watcher from recording events for the socket. There is no need to deregister the
    /// socket from mio, because closing the socket does that.
    fn drop(&mut self) {
        self.watcher.flags.lock().remove(&token(&self.socket));
    }
}
