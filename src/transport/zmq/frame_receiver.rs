//! Receives the frames of all peers in a cluster without TLS.

use std::io;
use std::mem;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mio::{Token, Waker};

use super::monitor::SocketMonitor;
use super::poller::DescriptorPoller;
use super::socket::{MAX_FIRST_PART, ZmqSocket};
use super::{checksum, ffi, filter, identity};
use crate::endpoint::Endpoint;
use crate::id::Pid;
use crate::link::frame::Frame;
use crate::link::wire::{DecodeError, HEADER_LEN};
use crate::spawn::spawn;
use crate::time::Time;
use crate::trace::log;
use crate::transport::net::{PathLock, bind};
use crate::transport::{FrameReceiver, ReceivedFrame, RejectedConnection};

/// How many received messages libzmq queues for each connection before it stops reading from it.
const RECEIVE_HWM: i32 = 256;

/// How many incoming connections one peer may need. While it reconnects, a peer has its old
/// connection, its new one, and the plain socket with which it tests the address.
const CONNECTIONS_PER_PEER: usize = 3;

/// How many connections are tolerated beyond those that the peers need, for example from servers
/// that are not in the configuration yet. Any more cause a *sweep*, which closes all connections.
///
/// The number is generous, so that sweeps are rare. With a tight limit, the extra clients would
/// reconnect after each sweep, and cause the next one. Sweeps are not harmless: on a network with
/// very high latency, one can make a peer seem down.
pub(super) const SPARE_CONNECTIONS: usize = 256;

/// The minimum time between two sweeps. (In a sweep, `limit_connections` closes all connections.)
/// Without this minimum, a crowd of other clients could cause constant sweeps, and so keep the
/// peers disconnected.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// How long to wait for libzmq to release the address after the socket is unbound.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How many file descriptors must be free when the server starts. This is checked in advance,
/// because libzmq aborts the process if it cannot open the descriptors for its own threads.
const REQUIRED_DESCRIPTORS: usize = 16;

/// How many threads the process must be able to spawn when the server starts: two for libzmq and
/// two for the server. This is checked in advance, because libzmq aborts the process if it cannot
/// spawn its threads.
const REQUIRED_THREADS: usize = 4;

const SOCKET: Token = Token(0);
const MONITOR: Token = Token(1);
const WAKER: Token = Token(2);

/// A DEALER socket that listens for the peers, and receives each frame as one message.
pub(super) struct ZmqFrameReceiver {
    _context: Arc<zmq::Context>,
    socket: ZmqSocket,
    monitor: SocketMonitor,
    poller: DescriptorPoller,
    waker: Arc<Waker>,
    url: String,
    /// The listening socket. libzmq gets a duplicate of this descriptor, and closes the duplicate
    /// when `socket` is unbound. This original keeps listening meanwhile, so that new connections
    /// wait instead of being refused. `None` once the address is released.
    listening: Option<OwnedFd>,
    /// Whether libzmq accepts connections.
    is_bound: bool,
    /// The first part of the last received message. It is kept because libzmq attaches the
    /// sender's address to it, which `last_address` returns.
    last: Option<zmq::Message>,
    next_sweep: Time,
    /// Keeps other servers from using the path of an `ipc://` url. Declared last, so that the path
    /// stays locked until the socket has been closed.
    _lock: Option<PathLock>,
}

impl ZmqFrameReceiver {
    /// Listens on `endpoint`. `tcp://*:PORT` stands for all addresses of the machine, and
    /// turns the [`filter`] on.
    ///
    /// If an IPv6 address is not assigned to the machine yet, this waits a few seconds for it.
    pub(super) fn bind(
        context: Arc<zmq::Context>,
        own: Pid,
        endpoint: &Endpoint,
        max_body: usize,
    ) -> io::Result<Self> {
        check_free_descriptors()?;
        check_free_threads(REQUIRED_THREADS)?;
        let poller = DescriptorPoller::new()?;
        let waker = Arc::new(poller.waker(WAKER)?);
        let mut socket = ZmqSocket::new(&context, zmq::DEALER)?;
        let options = socket.options();
        options.set_identity(&identity::of(own))?;
        options.set_rcvhwm(RECEIVE_HWM)?;
        options.set_maxmsgsize(i64::try_from(max_body.max(MAX_FIRST_PART)).unwrap_or(i64::MAX))?;
        let monitor = SocketMonitor::start(&context, &socket, endpoint)?;
        poller.watch(socket.descriptor()?, SOCKET)?;
        poller.watch(monitor.descriptor()?, MONITOR)?;
        let lock = PathLock::take(endpoint)?;
        // Do not let libzmq open the listening socket. It would delete any file at the path of an
        // `ipc://` url, and the bundled libzmq ignores its keepalive options.
        let listening = bind::listen(endpoint)?;
        if endpoint.is_implicit() {
            let local = listening.local_addr()?.as_socket().ok_or(io::ErrorKind::InvalidData)?;
            filter::refuse_public_addresses(&mut socket, local)?;
        }
        let listening = OwnedFd::from(listening);
        let url = endpoint.to_string();
        socket.bind(&url, listening.try_clone()?)?;
        Ok(Self {
            _context: context,
            socket,
            monitor,
            poller,
            waker,
            url,
            listening: Some(listening),
            is_bound: true,
            last: None,
            next_sweep: Time::START,
            _lock: lock,
        })
    }

    pub(super) fn waker(&self) -> Arc<Waker> {
        Arc::clone(&self.waker)
    }

    /// Receives the rest of the message that begins with the part `first`, and decodes it. A
    /// message with more than two parts is consumed, and reported as a `DecodeError`.
    fn receive_frame(&self, first: &zmq::Message) -> io::Result<Result<Frame, DecodeError>> {
        let (header, rest) = first.split_at(first.len().min(HEADER_LEN));
        if !first.get_more() {
            let (sum, body) = rest.split_at(rest.len().min(checksum::LEN));
            return Ok(checksum::decode(header, sum, Bytes::copy_from_slice(body)));
        }
        let body = self.socket.receive()?;
        if !body.get_more() {
            return Ok(checksum::decode(header, rest, ffi::into_bytes(body)));
        }
        while self.socket.receive()?.get_more() {}
        Ok(Err(DecodeError::Parts))
    }

    /// Binds the socket again after `limit_connections` has unbound it, so that libzmq accepts new
    /// connections. Does nothing if the socket is bound. Afterwards, the caller must call `receive`
    /// before the next `wait`.
    fn resume_accepting(&mut self) -> io::Result<()> {
        if self.is_bound {
            return Ok(());
        }
        // If the process is out of file descriptors, `try_clone` fails, and the next call of this
        // method tries again. Descriptors become free as libzmq closes the old connections.
        if let Some(Ok(duplicate)) = self.listening.as_ref().map(OwnedFd::try_clone) {
            self.socket.bind(&self.url, duplicate)?;
            self.is_bound = true;
        }
        Ok(())
    }

    /// Closes all connections, and releases the address.
    fn unbind(&mut self) -> io::Result<()> {
        self.listening = None;
        self.socket.unbind()?;
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while !self.monitor.poll_closed() {
            self.poller.wait_until(deadline)?;
        }
        Ok(())
    }
}

impl FrameReceiver for ZmqFrameReceiver {
    fn receive(&mut self) -> io::Result<Option<ReceivedFrame>> {
        let first = match self.socket.receive() {
            Ok(first) => first,
            Err(zmq::Error::EAGAIN) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let frame = self.receive_frame(&first)?;
        self.last = Some(first);
        Ok(Some(ReceivedFrame { frame, authenticated: None }))
    }

    fn last_address(&mut self) -> Option<IpAddr> {
        self.last.as_mut()?.gets("Peer-Address").and_then(parse_address)
    }

    fn poll_rejection(&mut self) -> Option<RejectedConnection> {
        let reason = self.monitor.poll_rejection()?;
        Some(RejectedConnection { reason, address: None })
    }

    /// Closes all connections in a *sweep* if far too many are open. The peers then reconnect, and
    /// resend what was lost.
    ///
    /// A proxy can keep a connection open, and answer TCP keepalives, after its client has gone.
    /// Such connections would eventually use up all file descriptors. A sweep closes the healthy
    /// connections too, because libzmq cannot close an individual one.
    fn limit_connections(&mut self, peers: usize, now: Time) -> io::Result<()> {
        let count = self.monitor.connections();
        if count > peers * CONNECTIONS_PER_PEER + SPARE_CONNECTIONS && now >= self.next_sweep {
            log!(warn, "connection", "too many connections are open: closing all", count = count);
            self.next_sweep = now + SWEEP_INTERVAL;
            // While the socket is unbound, new connections are not refused. They wait in the
            // kernel's queue until `resume_accepting` has bound the socket again.
            if mem::take(&mut self.is_bound) {
                self.socket.unbind()?;
            }
        }
        self.resume_accepting()
    }

    /// Blocks until a message, a monitor event or a wake-up arrives, or `timeout` is over. The
    /// caller must first read all pending messages and events. libzmq's descriptors are
    /// edge-triggered, so otherwise a new message or event may not end the wait.
    fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        let events = self.poller.wait(timeout)?;
        if events.iter().any(|event| event.token() == MONITOR) {
            self.monitor.rearm();
        }
        Ok(())
    }

    fn rearm(&mut self) -> io::Result<()> {
        self.monitor.rearm();
        Ok(())
    }
}

impl Drop for ZmqFrameReceiver {
    /// Unbinds explicitly to release the address. Terminating the libzmq context would release the
    /// address too, but that may happen much later, because running connection attempts keep the
    /// context alive.
    fn drop(&mut self) {
        // If this fails, libzmq releases the address a moment later.
        let _ = self.unbind();
        SocketMonitor::stop(&self.socket);
    }
}

/// Fails unless the process can open [`REQUIRED_DESCRIPTORS`] more file descriptors. The check
/// opens sockets rather than files, because a sandbox might deny access to the file system.
fn check_free_descriptors() -> io::Result<()> {
    let mut sockets = Vec::with_capacity(REQUIRED_DESCRIPTORS);
    for _ in 0..REQUIRED_DESCRIPTORS {
        sockets.push(UnixDatagram::unbound()?);
    }
    Ok(())
}

/// Fails unless the process can spawn `count` more threads, because libzmq aborts if it cannot
/// spawn its own. The check spawns a chain of threads, in which each waits for the next, so that
/// all exist at once.
fn check_free_threads(count: usize) -> io::Result<()> {
    if count == 0 {
        return Ok(());
    }
    let thread = spawn("thread check", move || check_free_threads(count - 1))?;
    thread.join().map_err(|_| io::Error::other("the thread has panicked"))?
}

/// Parses a peer's address in libzmq's format, and returns the plain IP address. libzmq writes an
/// IPv4 address as `::ffff:10.0.0.1` if the server also listens on IPv6, and appends the interface
/// to a link-local address, as in `fe80::1%eth0`.
fn parse_address(text: &str) -> Option<IpAddr> {
    let (address, _) = text.split_once('%').unwrap_or((text, ""));
    address.parse().ok().map(|address: IpAddr| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_of_a_peer_is_parsed() {
        for (text, address) in [
            ("10.0.0.1", Some("10.0.0.1")),
            ("::ffff:10.0.0.1", Some("10.0.0.1")),
            ("fd00::1", Some("fd00::1")),
            ("fe80::1%eth0", Some("fe80::1")),
            ("", None),
        ] {
            assert_eq!(parse_address(text), address.map(|address| address.parse().unwrap()));
        }
    }
}
