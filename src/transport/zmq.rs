//! The transport of a cluster without TLS, over libzmq. No other module uses the crate `zmq`.
//!
//! A server receives on one socket, which is bound to its url, and sends on one socket per peer.
//! Each connection carries frames in one direction only. Both ends are DEALER sockets.

mod connection;
mod identity;
mod inlet;
mod listener;
mod monitor;
mod shared;
mod socket;
mod waker;

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use crossbeam_channel::bounded;

use self::connection::ZmqOpener;
use self::inlet::ZmqInlet;
use self::waker::ZmqWaker;
use crate::id::Pid;
use crate::key::Keyring;
use crate::link::Limits;
use crate::transport::net::{Attempt, Launcher, NetOutlet};
use crate::transport::{Binding, Dialer, Outlet};

/// How many peers share one context of libzmq. A context is limited to 1,023 sockets, and the crate
/// `zmq` cannot change that. Each peer needs one socket, and a few more while its connection is
/// replaced.
const PEERS_PER_CONTEXT: usize = 256;

/// Listens on `endpoint`, and returns the transport for this server, whose pid is `own`.
pub(crate) fn listen(own: Pid, endpoint: &str, limits: Limits) -> io::Result<Binding> {
    let (notify, notified) = bounded(1);
    let launcher = Launcher::new(notify)?;
    let dialer = ZmqDialer { contexts: Mutex::default(), launcher, max_held: limits.max_held() };
    let context = dialer.context();
    let waker = ZmqWaker::new()?;
    let inlet = ZmqInlet::bind(context, own, endpoint, &waker, limits.frames.max)?;
    Ok(Binding {
        dialer: Box::new(dialer),
        inlet: Box::new(inlet),
        waker: Box::new(waker),
        notified,
    })
}

struct ZmqDialer {
    /// The libzmq contexts that have been created so far. The sender for each peer (its `Outlet`)
    /// holds a reference to its context, so the reference count shows roughly how many peers use a
    /// context.
    contexts: Mutex<Vec<Arc<zmq::Context>>>,
    launcher: Launcher,
    max_held: usize,
}

impl ZmqDialer {
    /// Returns a context that has capacity for the sockets of one more peer. Creates a new context
    /// if all existing ones are full.
    fn context(&self) -> Arc<zmq::Context> {
        let mut contexts = self.contexts.lock().unwrap_or_else(PoisonError::into_inner);
        let free = contexts.iter().find(|context| Arc::strong_count(context) <= PEERS_PER_CONTEXT);
        if let Some(context) = free {
            return Arc::clone(context);
        }
        let context = Arc::new(zmq::Context::new());
        contexts.push(Arc::clone(&context));
        context
    }
}

impl Dialer for ZmqDialer {
    fn outlet(&self, peer: Pid, url: &str, _keys: Option<&Arc<Keyring>>) -> Box<dyn Outlet> {
        let opener = ZmqOpener { peer, context: self.context(), max_held: self.max_held };
        let attempt = Attempt::new(peer, url, Arc::new(opener), None);
        Box::new(NetOutlet::new(attempt, self.launcher.clone()))
    }
}

/// Returns the version of the libzmq that this library is linked with, such as `4.3.4`.
pub fn libzmq_version() -> String {
    let (major, minor, patch) = zmq::version();
    format!("{major}.{minor}.{patch}")
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::{Duration, Instant};

    use crossbeam_channel::Receiver;
    use socket2::{Domain, SockAddr, Socket, Type};

    use super::*;
    use crate::stats::ConnectionFailure;
    use crate::tests::fixtures::PEER;
    use crate::time::Time;
    use crate::transport::net::{Candidate, Opener};
    use crate::transport::{ConnectionEvent, Inlet, Timeouts};

    /// The longest wait for an event.
    const BOUND: Duration = Duration::from_secs(60);

    /// Starts to connect to `url`. The returned channel gets a signal when the attempt ends.
    fn connect(url: &str) -> (Box<dyn Outlet>, Receiver<()>) {
        let (notify, notified) = bounded(1);
        let launcher = Launcher::new(notify).unwrap();
        let dialer = ZmqDialer { contexts: Mutex::default(), launcher, max_held: 1_000 };
        let mut outlet = dialer.outlet(PEER, url, None);
        outlet.connect(Timeouts::SHORTEST);
        (outlet, notified)
    }

    /// Returns the result of an attempt to connect to this url.
    fn result(url: &str) -> Option<ConnectionEvent> {
        let (mut outlet, notified) = connect(url);
        notified.recv_timeout(BOUND).unwrap();
        outlet.poll(Time::START)
    }

    #[test]
    fn a_lost_connection_is_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("ipc://{}/peer", folder.path().display());
        let inlet =
            ZmqInlet::bind(Arc::default(), PEER, &url, &ZmqWaker::new().unwrap(), 1_000).unwrap();
        let (mut outlet, notified) = connect(&url);
        notified.recv_timeout(BOUND).unwrap();
        assert_eq!(outlet.poll(Time::START), Some(ConnectionEvent::Made));
        assert_eq!(outlet.poll(Time::START), None);
        drop(inlet);
        let started = Instant::now();
        while outlet.poll(Time::after_start(started.elapsed())) != Some(ConnectionEvent::Lost) {
            assert!(started.elapsed() < BOUND, "the connection is lost");
        }
    }

    #[test]
    fn one_of_several_addresses_is_used_only_if_it_leads_to_the_peer() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("server");
        let url = format!("ipc://{}", path.display());
        let waker = ZmqWaker::new().unwrap();
        let mut inlet = ZmqInlet::bind(Arc::default(), Pid::new(12), &url, &waker, 1_000).unwrap();
        let address = SockAddr::unix(path).unwrap();
        let candidate = Candidate { address, url, has_alternatives: true };
        let failure = |peer| {
            let socket = Socket::new(Domain::UNIX, Type::STREAM, None).unwrap();
            socket.connect(&candidate.address).unwrap();
            let opener = ZmqOpener { peer: Pid::new(peer), context: Arc::default(), max_held: 0 };
            opener.open(socket, &candidate, None, BOUND).err().map(|error| error.cause)
        };
        assert_eq!(failure(2), Some(ConnectionFailure::OtherServer));
        assert_eq!(failure(12), None);
        assert_eq!(inlet.poll_rejection(), None);
    }

    #[test]
    fn failed_attempts_have_a_cause() {
        let failed = |cause| Some(ConnectionEvent::Failed(cause));
        // DNS allows at most 63 letters between dots, so this lookup fails without asking a server.
        let name = format!("tcp://{}.invalid:80", "a".repeat(64));
        assert_eq!(result(&name), failed(ConnectionFailure::Name));
        // Use port 1, where nothing listens. Binding and closing a listener would not reliably give
        // a closed port: another test's child process could inherit that listener.
        assert_eq!(result("tcp://127.0.0.1:1"), failed(ConnectionFailure::Refused));
        assert_eq!(result("ipc:///nowhere/1"), failed(ConnectionFailure::Refused));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("tcp://{}", listener.local_addr().unwrap());
        // One attempt connects twice: first to check that a process listens, then through libzmq.
        let closes = std::thread::spawn(move || {
            for _ in 0..2 {
                drop(listener.accept());
            }
        });
        assert_eq!(result(&url), failed(ConnectionFailure::Handshake));
        closes.join().unwrap();
    }
}
