//! Receives the frames of all peers in a cluster with keys.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::messages::{RoutingId, receive, send};
use crate::key::Keyring;
use crate::transport::tls::{Acceptor, Action};
use crate::transport::zmq::listener::{Listener, peer_address};
use crate::transport::zmq::waker::ZmqWaker;
use crate::transport::{Inlet, Received, Rejected};

/// How many messages of up to 8 KiB libzmq reads ahead for each connection.
const RECEIVE_HWM: i32 = 64;

/// How many messages one call reads in search of a frame. The thread has other work, even in a flood.
const MESSAGES_AT_ONCE: usize = 256;

/// How many rejections may wait for the input thread before the inlet stops reading.
const MAX_REJECTIONS: usize = 64;

/// How long libzmq may take to close a connection.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// How many connections libzmq may [leak](TlsInlet::check_closing).
const MAX_LEAKED: usize = 128;

/// A STREAM socket whose connections an [`Acceptor`] authenticates and decrypts.
pub(crate) struct TlsInlet {
    listener: Listener,
    acceptor: Acceptor<RoutingId>,
    rejections: VecDeque<Rejected>,
    /// Since when libzmq has been closing each of these connections.
    closing: BTreeMap<RoutingId, Instant>,
    check_closing_at: Instant,
    /// Whether the last call to the socket found no message. Only then does a wait notice new ones.
    is_drained: bool,
    last_address: Option<IpAddr>,
}

impl TlsInlet {
    pub(crate) fn bind(
        context: Arc<zmq::Context>,
        endpoint: &str,
        waker: &ZmqWaker,
        max_body: usize,
        keys: &Arc<Keyring>,
    ) -> io::Result<Self> {
        let listener = Listener::bind(context, zmq::STREAM, endpoint, waker, |socket| {
            // A full queue would refuse to close its connection. The inlet sends only handshakes.
            socket.set_sndhwm(0)?;
            socket.set_rcvhwm(RECEIVE_HWM)
        })?;
        Ok(Self {
            listener,
            acceptor: Acceptor::new(Arc::clone(keys), max_body),
            rejections: VecDeque::new(),
            closing: BTreeMap::new(),
            check_closing_at: Instant::now(),
            is_drained: false,
            last_address: None,
        })
    }

    fn handle_message(&mut self, id: RoutingId, mut bytes: zmq::Message, now: Instant) {
        if !bytes.is_empty() {
            self.acceptor.handle_bytes(id, &bytes, now);
        } else if self.acceptor.contains(id) {
            self.acceptor.handle_lost(id);
        } else if !self.closing.contains_key(&id) {
            self.acceptor.handle_connected(id, peer_address(&mut bytes), now);
        }
    }

    fn perform_actions(&mut self, now: Instant) -> io::Result<()> {
        while let Some(action) = self.acceptor.poll_action() {
            match action {
                Action::Send(id, bytes) => self.send(id, &bytes)?,
                Action::Close(id) => {
                    self.send(id, &[])?;
                    self.closing.insert(id, now);
                }
                Action::Report(rejected) => self.rejections.push_back(rejected),
            }
        }
        Ok(())
    }

    fn send(&self, id: RoutingId, bytes: &[u8]) -> io::Result<()> {
        match send(self.listener.socket(), id, bytes) {
            // The other side may close its connection at any time.
            Ok(()) | Err(zmq::Error::EAGAIN | zmq::Error::EHOSTUNREACH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Forgets the connections that libzmq has closed, and bounds the number of the others.
    ///
    /// libzmq 4.3.4 never finishes closing a connection that was reset while libzmq had stopped reading
    /// it (`_io_error` in `stream_engine_base.cpp`). Only unbinding frees its descriptor. The peers then
    /// connect again, and retransmit.
    fn check_closing(&mut self, now: Instant) -> io::Result<()> {
        if now < self.check_closing_at {
            return Ok(());
        }
        self.check_closing_at = now + CLOSE_TIMEOUT;
        let socket = self.listener.socket();
        self.closing.retain(|id, _| send(socket, *id, &[]) != Err(zmq::Error::EHOSTUNREACH));
        let leaked = self.closing.values().filter(|since| now >= **since + CLOSE_TIMEOUT);
        if leaked.count() > MAX_LEAKED {
            self.listener.unbind()?;
            self.closing.clear();
        }
        Ok(())
    }
}

impl Inlet for TlsInlet {
    fn receive(&mut self) -> io::Result<Option<Received>> {
        let now = Instant::now();
        self.is_drained = false;
        self.acceptor.handle_timeout(now);
        self.check_closing(now)?;
        for _ in 0..MESSAGES_AT_ONCE {
            self.perform_actions(now)?;
            if let Some((received, address)) = self.acceptor.poll_frame() {
                self.last_address = address;
                return Ok(Some(received));
            }
            if self.rejections.len() >= MAX_REJECTIONS {
                break;
            }
            let Some((id, bytes)) = receive(self.listener.socket())? else {
                self.is_drained = true;
                break;
            };
            self.handle_message(id, bytes, now);
        }
        Ok(None)
    }

    fn last_address(&mut self) -> Option<IpAddr> {
        self.last_address
    }

    fn poll_rejection(&mut self) -> Option<Rejected> {
        self.listener.poll_rejection().or_else(|| self.rejections.pop_front())
    }

    fn handle_keys(&mut self, keys: &Arc<Keyring>) {
        self.acceptor.handle_keys(Arc::clone(keys));
    }

    fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        let now = Instant::now();
        let work = (!self.is_drained || !self.rejections.is_empty()).then_some(now);
        let check = (self.closing.len() > MAX_LEAKED).then_some(self.check_closing_at);
        let due = [work, check, self.acceptor.poll_timeout()].into_iter().flatten().min();
        let until_due = due.map(|due| due.saturating_duration_since(now));
        let timeout = [until_due, timeout].into_iter().flatten().min();
        self.listener.wait(timeout)
    }

    fn rearm(&mut self) {
        self.listener.rearm();
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs;
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::key::SecretKey;

    /// The longest wait for an event.
    const BOUND: Duration = Duration::from_secs(60);

    #[test]
    fn connections_that_libzmq_fails_to_close_are_freed() {
        let directory = tempfile::tempdir().unwrap();
        let path = format!("{}/one", directory.path().display());
        let keys = Keyring { secret: SecretKey::generate().unwrap(), peers: BTreeMap::new() };
        let waker = ZmqWaker::new().unwrap();
        let url = format!("ipc://{path}");
        let mut inlet = TlsInlet::bind(Arc::default(), &url, &waker, 0, &Arc::new(keys)).unwrap();
        // libzmq stops reading these connections before it reaches their end.
        let garbage = vec![1; (RECEIVE_HWM as usize + 1) * 8_192];
        for _ in 0..MAX_LEAKED + 20 {
            let mut stream = UnixStream::connect(&path).unwrap();
            stream.write_all(&garbage).unwrap();
        }
        let sockets = || fs::read_to_string("/proc/net/unix").unwrap().matches(&path).count();
        let started = Instant::now();
        // One of the sockets is the listener.
        while sockets() > MAX_LEAKED + 1 {
            assert!(started.elapsed() < BOUND, "{} sockets stay open", sockets());
            assert!(inlet.receive().unwrap().is_none());
            while inlet.poll_rejection().is_some() {}
            inlet.wait(Some(CLOSE_TIMEOUT)).unwrap();
        }
        UnixStream::connect(&path).unwrap();
    }
}
