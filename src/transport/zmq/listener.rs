//! The libzmq socket on which a server listens for its peers.

use std::io;
use std::mem;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::{Token, Waker};

use super::filter;
use super::monitor::SocketMonitor;
use super::poller::Poller;
use super::socket::ZmqSocket;
use crate::endpoint::Endpoint;
use crate::spawn::spawn;
use crate::transport::Rejected;
use crate::transport::net::{PathLock, bind};

/// How long to wait for libzmq to release the address after the socket is unbound.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How many file descriptors must be free when the server starts. This is checked in advance,
/// because libzmq aborts the process if it cannot open the descriptors for its own threads.
const DESCRIPTORS: usize = 16;

/// How many threads the process must be able to spawn when the server starts: two for libzmq and
/// two for the server. This is checked in advance, because libzmq aborts the process if it cannot
/// spawn its threads.
const THREADS: usize = 4;

const SOCKET: Token = Token(0);
const MONITOR: Token = Token(1);
const WAKER: Token = Token(2);

/// A bound socket on which the input thread can wait.
pub(super) struct Listener {
    _context: Arc<zmq::Context>,
    socket: ZmqSocket,
    monitor: SocketMonitor,
    poller: Poller,
    waker: Arc<Waker>,
    url: String,
    /// The listening socket, of which libzmq gets a duplicate. It keeps the address open while
    /// libzmq is unbound. `None` once the address is released.
    listening: Option<OwnedFd>,
    /// Whether libzmq accepts connections.
    is_bound: bool,
    /// Keeps other servers from using the path of an `ipc://` url. Declared last, so that the path
    /// stays locked until the socket has been closed.
    _lock: Option<PathLock>,
}

impl Listener {
    /// Listens on `endpoint`. `tcp://*:PORT` stands for all addresses of the machine, and
    /// turns the [`filter`] on.
    ///
    /// If an IPv6 address is not assigned to the machine yet, this waits a few seconds for it.
    pub(super) fn bind(
        context: Arc<zmq::Context>,
        endpoint: &Endpoint,
        set_options: impl FnOnce(&zmq::Socket) -> zmq::Result<()>,
    ) -> io::Result<Self> {
        check_free_descriptors()?;
        check_free_threads(THREADS)?;
        let poller = Poller::new()?;
        let waker = Arc::new(poller.waker(WAKER)?);
        let mut socket = ZmqSocket::new(&context, zmq::DEALER)?;
        set_options(socket.options())?;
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
            _lock: lock,
        })
    }

    pub(super) fn waker(&self) -> Arc<Waker> {
        Arc::clone(&self.waker)
    }

    pub(super) fn socket(&self) -> &ZmqSocket {
        &self.socket
    }

    /// Returns the next connection that libzmq itself rejected.
    pub(super) fn poll_rejection(&mut self) -> Option<Rejected> {
        let reason = self.monitor.poll_rejection()?;
        Some(Rejected { reason, address: None })
    }

    /// Blocks until a message or a monitor event arrives, the waker fires, or `timeout` expires.
    ///
    /// The descriptors are edge-triggered, so the caller must first read all pending messages, and
    /// call `poll_rejection` until it returns `None`. Otherwise, a new message or event may not end
    /// the wait.
    pub(super) fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        let events = self.poller.wait(timeout)?;
        if events.iter().any(|event| event.token() == MONITOR) {
            self.monitor.rearm();
        }
        Ok(())
    }

    pub(super) fn rearm(&mut self) {
        self.monitor.rearm();
    }

    /// Returns how many connections were open at the last call of `poll_rejection`.
    pub(super) fn connections(&self) -> usize {
        self.monitor.connections()
    }

    /// Begins to close all connections. New ones wait in the kernel's queue until
    /// [`resume_accepting`](Self::resume_accepting).
    pub(super) fn close_connections(&mut self) -> io::Result<()> {
        if mem::take(&mut self.is_bound) {
            self.socket.unbind()?;
        }
        Ok(())
    }

    /// Lets libzmq accept connections again, if it has stopped. The caller must read the socket
    /// before it waits again.
    pub(super) fn resume_accepting(&mut self) -> io::Result<()> {
        if self.is_bound {
            return Ok(());
        }
        // If no descriptor is free, a later call succeeds, once libzmq has closed the connections.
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

impl Drop for Listener {
    /// Unbinds explicitly to release the address. Terminating the libzmq context would release the
    /// address too, but that may happen much later, because running connection attempts keep the
    /// context alive.
    fn drop(&mut self) {
        // If this fails, libzmq releases the address a moment later.
        let _ = self.unbind();
        SocketMonitor::stop(&self.socket);
    }
}

/// Fails unless the process can open [`DESCRIPTORS`] more file descriptors. The check opens sockets
/// rather than files, because a sandbox might deny access to the file system.
fn check_free_descriptors() -> io::Result<()> {
    let mut sockets = Vec::with_capacity(DESCRIPTORS);
    for _ in 0..DESCRIPTORS {
        sockets.push(UnixDatagram::unbound()?);
    }
    Ok(())
}

/// Fails unless the process can spawn `count` more threads, because libzmq aborts if it cannot
/// spawn its own. Each test thread spawns the next and waits for it, so that all exist at once.
fn check_free_threads(count: usize) -> io::Result<()> {
    if count == 0 {
        return Ok(());
    }
    let thread = spawn("thread check", move || check_free_threads(count - 1))?;
    thread.join().map_err(|_| io::Error::other("the thread has panicked"))?
}

/// Returns the address from which a message came, or `None` if it did not come over TCP.
pub(super) fn peer_address(message: &mut zmq::Message) -> Option<IpAddr> {
    message.gets("Peer-Address").and_then(parse_address)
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
