//! Receives the frames of all peers in a cluster with TLS.
//!
//! During an iteration of its loop, the input thread reads only authenticated connections. Between
//! two iterations, it accepts a few new connections, and advances a single handshake by one step.
//! Because this work is bounded, a flood of new connections can delay the peers' frames only
//! briefly.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use socket2::Socket;

use super::listener::{AcceptedConnection, Listener};
use super::lookup::AddressLookup;
use super::watcher::{SocketWatcher, token};
use crate::key::Keyring;
use crate::trace::log;
use crate::transport::net::stream;
use crate::transport::tls::protocol::{AcceptorAction, TlsAcceptor};
use crate::transport::{FrameReceiver, ReceivedFrame, RejectedConnection};

/// The mio token of the event with which the output thread wakes the input thread. No socket uses
/// this token.
const WAKER: Token = Token(usize::MAX);

/// The maximum number of socket events that one wait collects. Any remaining events are collected
/// by the next wait.
const EVENTS_AT_ONCE: usize = 1_024;

/// The maximum number of bytes that the input thread reads from one authenticated connection before
/// it moves on to the next connection.
const READ_BYTES: usize = 128 << 10;

/// The maximum number of bytes that the input thread reads from an unauthenticated connection in
/// one handshake step. A real peer's whole handshake is smaller than this.
const HANDSHAKE_READ_BYTES: usize = 2 << 10;

/// The maximum number of socket reads in one call of `receive`. Without a limit, a peer could keep
/// the call from returning by sending bytes that never complete a frame.
const READS_AT_ONCE: usize = 256;

/// The maximum number of connections that the input thread accepts per iteration of its loop, so
/// that a flood of connections cannot keep it from its other work.
const ACCEPTS_AT_ONCE: usize = 16;

/// How many reports of rejected connections may wait for the input thread to collect them. While
/// this many are waiting, no connections are accepted and no handshakes advance.
const MAX_REJECTIONS: usize = 64;

/// Owns the listening socket and the incoming connections. It passes their bytes to a
/// [`TlsAcceptor`], which authenticates the clients and decrypts their frames.
pub(super) struct TlsFrameReceiver {
    poll: Poll,
    events: Events,
    /// The output thread uses this waker to wake the input thread. This reference keeps the waker
    /// open after the output thread exits, because closing the waker would cancel a wake-up that is
    /// still pending.
    waker: Arc<mio::Waker>,
    listener: Listener,
    /// The sockets of the incoming connections. Once `perform_actions` has run, this map contains
    /// exactly the connections that `acceptor` tracks.
    connections: BTreeMap<Token, AcceptedSocket>,
    acceptor: TlsAcceptor<Token>,
    lookup: AddressLookup,
    watcher: Arc<SocketWatcher>,
    buffer: Box<[u8]>,
    rejections: VecDeque<RejectedConnection>,
    last_address: Option<IpAddr>,
}

struct AcceptedSocket {
    socket: Socket,
    /// Whether `mio` has reported that the connection was closed or has failed. `mio` reports that
    /// only once, so the input thread must read to the end of the connection without waiting for
    /// another event.
    is_ending: bool,
}

impl TlsFrameReceiver {
    pub(super) fn new(
        poll: Poll,
        listener: Listener,
        acceptor: TlsAcceptor<Token>,
        lookup: AddressLookup,
        watcher: Arc<SocketWatcher>,
    ) -> io::Result<Self> {
        register(&poll, listener.socket())?;
        let waker = Arc::new(mio::Waker::new(poll.registry(), WAKER)?);
        Ok(Self {
            poll,
            events: Events::with_capacity(EVENTS_AT_ONCE),
            waker,
            listener,
            connections: BTreeMap::new(),
            acceptor,
            lookup,
            watcher,
            buffer: vec![0; READ_BYTES].into(),
            rejections: VecDeque::new(),
            last_address: None,
        })
    }

    pub(super) fn waker(&self) -> Arc<mio::Waker> {
        Arc::clone(&self.waker)
    }

    /// Reads up to `limit` bytes from a connection. `self.acceptor` then uses them to continue the
    /// TLS handshake, or decrypts them into frames.
    fn read(&mut self, id: Token, limit: usize) {
        let Some(connection) = self.connections.get(&id) else { return };
        match stream::read(&connection.socket, &mut self.buffer[..limit]) {
            Ok(len) => {
                self.acceptor.handle_bytes(id, &self.buffer[..len], Instant::now());
                // Schedule another read if the buffer was filled, because more bytes may be
                // waiting, or if the connection is closing. Otherwise the socket is drained, and
                // new bytes will trigger a new event: see epoll(7).
                if len == limit || connection.is_ending {
                    self.acceptor.handle_readable(id);
                }
                self.perform_actions();
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            // Any other error means that the other side or the network has ended the connection.
            // That is normal, so close it without a report.
            Err(_) => self.forget(id),
        }
    }

    /// Closes handshakes that have timed out, accepts a few new connections, and advances one
    /// handshake by one step. Does nothing while too many rejections are waiting to be reported.
    fn serve_unauthenticated(&mut self) {
        if self.rejections.len() >= MAX_REJECTIONS {
            return;
        }
        let now = Instant::now();
        self.acceptor.handle_timeout(now);
        self.perform_actions();
        for _ in 0..ACCEPTS_AT_ONCE {
            let Some(accepted) = self.listener.accept(now) else { break };
            if let Err(error) = self.add(accepted, now) {
                log!(debug, "connection", "cannot use a new connection", cause = %error);
            }
        }
        if let Some(slice) = self.acceptor.poll_handshake(Instant::now()) {
            self.read(slice.id, HANDSHAKE_READ_BYTES);
            self.acceptor.end_slice(slice, Instant::now());
        }
    }

    fn add(&mut self, accepted: AcceptedConnection, now: Instant) -> io::Result<()> {
        let AcceptedConnection { socket, address } = accepted;
        socket.set_nonblocking(true)?;
        register(&self.poll, &socket)?;
        let id = token(&socket);
        self.connections.insert(id, AcceptedSocket { socket, is_ending: false });
        self.acceptor.handle_connected(id, address, now);
        self.perform_actions();
        Ok(())
    }

    fn perform_actions(&mut self) {
        while let Some(action) = self.acceptor.poll_action() {
            match action {
                AcceptorAction::Send(id, bytes) => self.send(id, &bytes),
                AcceptorAction::Close(id) => self.forget(id),
                AcceptorAction::Report(rejected) => self.rejections.push_back(rejected),
                AcceptorAction::LookUp(urls) => self.lookup.start(urls),
            }
        }
    }

    /// Sends handshake bytes to a client. A handshake is small enough to fit into the socket's send
    /// buffer, so any write error is treated as a lost connection.
    fn send(&mut self, id: Token, mut bytes: &[u8]) {
        let Some(connection) = self.connections.get(&id) else { return };
        if stream::write(&connection.socket, &mut bytes).is_err() {
            self.forget(id);
        }
    }

    /// Closes a connection, and removes it from the acceptor. Closing the socket also deregisters
    /// it from `poll`.
    fn forget(&mut self, id: Token) {
        self.connections.remove(&id);
        self.acceptor.handle_lost(id);
    }

    /// Returns how long the input thread may block while it waits for socket events. `None` means
    /// no limit.
    fn idle_time(&self) -> Option<Duration> {
        if self.acceptor.has_input() || !self.rejections.is_empty() {
            return Some(Duration::ZERO);
        }
        let now = Instant::now();
        let due = [self.listener.poll_timeout(now), self.acceptor.poll_timeout()];
        let due = due.into_iter().flatten().min()?;
        Some(due.saturating_duration_since(now))
    }

    fn take_events(&mut self, mut timeout: Option<Duration>) -> io::Result<()> {
        while let Err(error) = self.poll.poll(&mut self.events, timeout) {
            if error.kind() != io::ErrorKind::Interrupted {
                return Err(error);
            }
            // A signal has interrupted the poll, which may mean that this server was suspended and
            // has just resumed. Poll again without blocking, so that the input thread next reads
            // the bytes that arrived during the suspension.
            timeout = Some(Duration::ZERO);
        }
        for event in &self.events {
            let id = event.token();
            if let Some(connection) = self.connections.get_mut(&id) {
                connection.is_ending |= event.is_read_closed() || event.is_error();
                self.acceptor.handle_readable(id);
            } else if id == token(self.listener.socket()) {
                self.listener.handle_readable();
            } else {
                self.watcher.handle_event(id);
            }
        }
        Ok(())
    }
}

impl FrameReceiver for TlsFrameReceiver {
    fn receive(&mut self) -> io::Result<Option<ReceivedFrame>> {
        for _ in 0..READS_AT_ONCE {
            if let Some((received, address)) = self.acceptor.poll_frame() {
                self.last_address = address;
                return Ok(Some(received));
            }
            let Some(id) = self.acceptor.poll_readable() else { break };
            self.read(id, READ_BYTES);
        }
        Ok(None)
    }

    fn last_address(&mut self) -> Option<IpAddr> {
        self.last_address
    }

    fn poll_rejection(&mut self) -> Option<RejectedConnection> {
        self.rejections.pop_front()
    }

    fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.serve_unauthenticated();
        let timeout = [timeout, self.idle_time()].into_iter().flatten().min();
        self.take_events(timeout)
    }

    fn handle_keys(&mut self, keys: &Arc<Keyring>) {
        self.acceptor.handle_keys(Arc::clone(keys), Instant::now());
        self.perform_actions();
    }

    fn rearm(&mut self) -> io::Result<()> {
        self.wait(Some(Duration::ZERO))
    }
}

fn register(poll: &Poll, socket: &Socket) -> io::Result<()> {
    let descriptor = socket.as_raw_fd();
    poll.registry().register(&mut SourceFd(&descriptor), token(socket), Interest::READABLE)
}
