//! The listening socket of an inlet, with or without keys.

use std::fs::File;
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use super::descriptors::Descriptors;
use super::monitor::Monitor;
use super::path_lock::PathLock;
use super::socket::{poll, set_common};
use super::waker::ZmqWaker;
use crate::event::Rejection;
use crate::transport::Rejected;

/// How many connections may wait to be accepted.
const LISTEN_BACKLOG: i32 = 1_024;

/// The longest time that a socket takes to release its address.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How many file descriptors must be free at the start. libzmq ends the process if it cannot open
/// those for its own threads.
const DESCRIPTORS: usize = 16;

/// How often to try again to bind to an address.
const BIND_INTERVAL: Duration = Duration::from_millis(100);

/// How long to wait for an IPv6 address that the machine does not have yet. After an interface
/// comes up, the kernel checks for up to two seconds whether another machine has the same address.
const TENTATIVE: Duration = Duration::from_secs(3);

/// A bound socket on which the input thread can wait.
pub(super) struct Listener {
    _context: Arc<zmq::Context>,
    endpoint: String,
    socket: zmq::Socket,
    is_bound: bool,
    monitor: Monitor,
    descriptors: Descriptors,
    waker: ZmqWaker,
    /// Dropped last, so that the path is locked while the socket listens there.
    _lock: Option<PathLock>,
}

impl Listener {
    /// Listens on `endpoint`. `tcp://*:PORT` stands for all addresses of the machine.
    ///
    /// If the machine does not have an IPv6 address yet, this waits for it for some seconds.
    pub(super) fn bind(
        context: Arc<zmq::Context>,
        kind: zmq::SocketType,
        endpoint: &str,
        waker: &ZmqWaker,
        set_options: impl FnOnce(&zmq::Socket) -> zmq::Result<()>,
    ) -> io::Result<Self> {
        check_free_descriptors()?;
        let endpoint = with_zone_index(endpoint)?;
        let socket = context.socket(kind)?;
        set_common(&socket, &endpoint)?;
        // `*` then stands for all IPv4 and IPv6 addresses, or for the former if there is no IPv6.
        socket.set_ipv6(endpoint.starts_with("tcp://[") || endpoint.starts_with("tcp://*"))?;
        socket.set_backlog(LISTEN_BACKLOG)?;
        set_options(&socket)?;
        let monitor = Monitor::start(&context, &socket)?;
        let descriptors = Descriptors::new(&endpoint);
        let lock = PathLock::take(&endpoint)?;
        bind(&socket, &endpoint)?;
        Ok(Self {
            _context: context,
            endpoint,
            socket,
            is_bound: true,
            monitor,
            descriptors,
            waker: waker.clone(),
            _lock: lock,
        })
    }

    pub(super) fn socket(&self) -> &zmq::Socket {
        &self.socket
    }

    /// Returns the next connection that libzmq itself has rejected.
    pub(super) fn poll_rejection(&mut self) -> Option<Rejected> {
        if !self.monitor.poll_failed_handshake() {
            return None;
        }
        Some(Rejected { reason: Rejection::Handshake, address: None })
    }

    /// Waits on the file descriptors of the sockets, which takes one system call instead of five. A
    /// descriptor shows new messages only after its socket has returned `None`.
    pub(super) fn wait(&mut self, mut timeout: Option<Duration>) -> io::Result<()> {
        if !self.is_bound {
            // If another program has taken the address, the next wait tries again.
            self.is_bound = self.socket.bind(&self.endpoint).is_ok();
            timeout = Some(timeout.map_or(BIND_INTERVAL, |timeout| timeout.min(BIND_INTERVAL)));
        }
        self.descriptors.check(self.monitor.descriptor());
        let mut items = [
            self.waker.poll_item(),
            self.monitor.poll_item()?,
            zmq::PollItem::from_fd(self.socket.get_fd()?, zmq::POLLIN),
        ];
        let timeout = [timeout, self.descriptors.max_wait()].into_iter().flatten().min();
        poll(&mut items, timeout)?;
        let [waker, monitor, _socket] = items;
        if waker.is_readable() {
            self.waker.drain();
        }
        if monitor.is_readable() {
            self.monitor.rearm();
        }
        Ok(())
    }

    pub(super) fn rearm(&mut self) {
        self.monitor.rearm();
    }

    /// Closes all connections, and releases the address until the next [`wait`](Self::wait).
    pub(super) fn unbind(&mut self) -> io::Result<()> {
        if !self.is_bound {
            return Ok(());
        }
        self.is_bound = false;
        // libzmq has changed the name of the endpoint.
        let name = self.socket.get_last_endpoint()?.map_err(|_| io::ErrorKind::InvalidData)?;
        self.socket.unbind(&name)?;
        self.monitor.await_closed(CLOSE_TIMEOUT)
    }
}

impl Drop for Listener {
    /// Releases the address. Ending the context would do that too, but attempts to connect may still
    /// use the context.
    fn drop(&mut self) {
        // If this fails, libzmq releases the address a moment later.
        let _ = self.unbind();
        Monitor::stop(&self.socket);
    }
}

/// Fails unless the process can open [`DESCRIPTORS`] more files.
fn check_free_descriptors() -> io::Result<()> {
    let mut files = Vec::with_capacity(DESCRIPTORS);
    for _ in 0..DESCRIPTORS {
        files.push(File::open("/")?);
    }
    Ok(())
}

/// Returns the address from which a message came, or `None` if it did not come over TCP.
pub(super) fn peer_address(message: &mut zmq::Message) -> Option<IpAddr> {
    message.gets("Peer-Address").and_then(parse_address)
}

/// Parses the address of a peer, as libzmq writes it: `::ffff:10.0.0.1` for an IPv4 address if the
/// server listens on IPv6 addresses too, and `fe80::1%eth0` for a link-local address.
fn parse_address(text: &str) -> Option<IpAddr> {
    let (address, _) = text.split_once('%').unwrap_or((text, ""));
    address.parse().ok().map(|address: IpAddr| address.to_canonical())
}

/// Binds to `endpoint`, once the machine has the address.
fn bind(socket: &zmq::Socket, endpoint: &str) -> io::Result<()> {
    let deadline = Instant::now() + TENTATIVE;
    loop {
        match socket.bind(endpoint) {
            Err(zmq::Error::EADDRNOTAVAIL)
                if endpoint.starts_with("tcp://[") && Instant::now() < deadline =>
            {
                thread::sleep(BIND_INTERVAL);
            }
            bound => return Ok(bound?),
        }
    }
}

/// Replaces the name of a network interface by its number: `[fe80::1%eth0]` becomes `[fe80::1%2]`.
/// The bundled libzmq does not know the names. Other endpoints do not change.
fn with_zone_index(endpoint: &str) -> io::Result<String> {
    let Some((address, port)) = endpoint
        .strip_prefix("tcp://[")
        .and_then(|authority| authority.split_once("]:"))
        .filter(|(address, _)| address.contains('%'))
    else {
        return Ok(endpoint.into());
    };
    let port: u16 = port.parse().map_err(io::Error::other)?;
    let found = (address, port).to_socket_addrs().ok().and_then(|mut found| found.next());
    found.map(|address| format!("tcp://{address}")).ok_or_else(|| {
        let zone = address.rsplit('%').next().unwrap_or_default();
        io::Error::other(format!("this machine has no network interface `{zone}`"))
    })
}

#[cfg(test)]
mod tests {
    use std::fs::{create_dir, rename};
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_server_that_lost_its_address_listens_again_when_it_can() {
        let folder = tempfile::tempdir().unwrap();
        let there = folder.path().join("there");
        let gone = folder.path().join("gone");
        create_dir(&there).unwrap();
        let url = format!("ipc://{}/one", there.display());
        let context = Arc::default();
        let waker = ZmqWaker::new().unwrap();
        let mut listener = Listener::bind(context, zmq::STREAM, &url, &waker, |_| Ok(())).unwrap();
        listener.unbind().unwrap();
        rename(&there, &gone).unwrap();
        listener.wait(None).unwrap();
        assert!(!listener.is_bound, "its folder is gone");
        rename(&gone, &there).unwrap();
        listener.wait(Some(Duration::ZERO)).unwrap();
        UnixStream::connect(there.join("one")).unwrap();
    }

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
