//! Lets the input thread watch the sockets of the output thread.
//!
//! The output thread waits for channels, so it cannot wait for a socket too. The input thread notices when an outgoing
//! socket becomes writable again or is closed, and wakes the output thread.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crossbeam_channel::Sender;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use socket2::Socket;

/// Returns the token of a socket, which is the number of its descriptor and therefore unique among
/// open sockets. A late event of a closed socket only causes a needless read of another one.
pub(super) fn token(socket: &impl AsFd) -> Token {
    Token(socket.as_fd().as_raw_fd().unsigned_abs() as usize)
}

/// Passes the events of outgoing sockets to the output thread.
pub(super) struct Watcher {
    registry: Registry,
    /// For each socket, whether an event is waiting for the output thread.
    flags: Mutex<BTreeMap<Token, Arc<AtomicBool>>>,
    /// Wakes the output thread.
    notify: Sender<()>,
}

impl Watcher {
    pub(super) fn new(registry: Registry, notify: Sender<()>) -> Self {
        Self { registry, flags: Mutex::default(), notify }
    }

    /// Wakes the output thread if this is the token of an outgoing socket.
    pub(super) fn handle_event(&self, token: Token) {
        if let Some(has_event) = self.flags().get(&token) {
            has_event.store(true, Ordering::SeqCst);
            // If the channel is full, the last signal is still waiting for the output thread.
            let _ = self.notify.try_send(());
        }
    }

    fn flags(&self) -> MutexGuard<'_, BTreeMap<Token, Arc<AtomicBool>>> {
        self.flags.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A non-blocking outgoing socket that the input thread watches.
pub(super) struct Watched {
    socket: Socket,
    watcher: Arc<Watcher>,
    has_event: Arc<AtomicBool>,
    interest: Interest,
}

impl Watched {
    /// Watches for bytes, and for the end of the connection.
    pub(super) fn new(socket: Socket, watcher: Arc<Watcher>) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let token = token(&socket);
        let descriptor = socket.as_raw_fd();
        let has_event = Arc::default();
        // The flag must exist before the first event.
        watcher.flags().insert(token, Arc::clone(&has_event));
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

    /// Watches for space too. If there is space already, that is an event.
    pub(super) fn watch_writable(&mut self) -> io::Result<()> {
        self.set_interest(Interest::READABLE | Interest::WRITABLE)
    }

    /// Stops watching for space. A Unix socket would report each read of the other side.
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

impl Drop for Watched {
    /// Closing the socket ends its registration.
    fn drop(&mut self) {
        self.watcher.flags().remove(&token(&self.socket));
    }
}
