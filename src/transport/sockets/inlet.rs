//! Receives the frames of all peers.
//!
//! A turn of the input thread reads only established connections. After the turn, the inlet accepts
//! a few connections, and takes one step of one handshake. A flood of connections therefore cannot
//! delay a frame for longer than that.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use socket2::Socket;

use super::listener::{Accepted, Listener};
use super::lookup::Lookup;
use super::stream;
use super::watcher::{Watcher, token};
use crate::key::Keyring;
use crate::trace::log;
use crate::transport::tls::{Acceptor, Action};
use crate::transport::{Inlet, Received, Rejected};

/// The token of the waker. No socket uses it.
const WAKER: Token = Token(usize::MAX);

/// How many events one wait takes. The next wait takes the others.
const EVENTS_AT_ONCE: usize = 1_024;

/// How many bytes an established connection delivers before the inlet reads the next one.
const READ_BYTES: usize = 128 << 10;

/// How many bytes an unauthenticated connection delivers in one time slice. A peer needs less.
const HANDSHAKE_READ_BYTES: usize = 2 << 10;

/// How often one call reads in search of a frame. A peer may send bytes that never complete one.
const READS_AT_ONCE: usize = 256;

/// How many connections are accepted between two turns.
const ACCEPTS_AT_ONCE: usize = 16;

/// How many rejections may wait for the input thread before the inlet leaves new connections waiting.
const MAX_REJECTIONS: usize = 64;

/// The listener and the incoming connections, which an [`Acceptor`] authenticates and decrypts.
pub(super) struct TlsInlet {
    poll: Poll,
    events: Events,
    /// Closing the waker would cancel its last wake-up, so it stays open when the output thread ends.
    waker: Arc<mio::Waker>,
    listener: Listener,
    /// Contains exactly the connections of the acceptor, once its actions are performed.
    connections: BTreeMap<Token, AcceptedSocket>,
    acceptor: Acceptor<Token>,
    lookup: Lookup,
    watcher: Arc<Watcher>,
    buffer: Box<[u8]>,
    rejections: VecDeque<Rejected>,
    last_address: Option<IpAddr>,
}

struct AcceptedSocket {
    socket: Socket,
    /// Whether the connection ends after its unread bytes. No further event will show that.
    is_ending: bool,
}

impl TlsInlet {
    pub(super) fn new(
        poll: Poll,
        listener: Listener,
        acceptor: Acceptor<Token>,
        lookup: Lookup,
        watcher: Arc<Watcher>,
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

    /// Reads up to `limit` bytes from a connection, and passes them to the acceptor.
    fn read(&mut self, id: Token, limit: usize) {
        let Some(connection) = self.connections.get(&id) else { return };
        match stream::read(&connection.socket, &mut self.buffer[..limit]) {
            Ok(len) => {
                self.acceptor.handle_bytes(id, &self.buffer[..len], Instant::now());
                // After a shorter read, further bytes cause another event: see epoll(7).
                if len == limit || connection.is_ending {
                    self.acceptor.handle_readable(id);
                }
                self.perform_actions();
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            // The other side or the network may end a connection at any time.
            Err(_) => self.forget(id),
        }
    }

    /// Accepts a few connections, and takes one step of one handshake.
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

    fn add(&mut self, accepted: Accepted, now: Instant) -> io::Result<()> {
        let Accepted { socket, address } = accepted;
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
                Action::Send(id, bytes) => self.send(id, &bytes),
                Action::Close(id) => self.forget(id),
                Action::Report(rejected) => self.rejections.push_back(rejected),
                Action::LookUp(urls) => self.lookup.start(urls),
            }
        }
    }

    /// Sends bytes of a handshake. They are few, so they always fit unless the connection is lost.
    fn send(&mut self, id: Token, mut bytes: &[u8]) {
        let Some(connection) = self.connections.get(&id) else { return };
        if stream::write(&connection.socket, &mut bytes).is_err() {
            self.forget(id);
        }
    }

    /// Closes a connection, which ends its registration.
    fn forget(&mut self, id: Token) {
        self.connections.remove(&id);
        self.acceptor.handle_lost(id);
    }

    /// Returns how long the inlet may sleep if there is no event.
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
            // The process may have been stopped. The next turn must read the bytes that arrived meanwhile.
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

impl Inlet for TlsInlet {
    fn receive(&mut self) -> io::Result<Option<Received>> {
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

    fn poll_rejection(&mut self) -> Option<Rejected> {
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
