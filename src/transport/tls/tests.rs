//! Tests the TLS transport on real sockets. The tests do not use the link protocol, because its
//! retransmissions could hide a missing socket event.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::Duration;

use tempfile::TempDir;

use super::*;
use crate::key::SecretKey;
use crate::link::frame::Frame;
use crate::stats::ConnectionFailure;
use crate::tests::fixtures::{OWN, PEER, header, single};
use crate::time::Time;
use crate::transport::net::{CandidateAddress, ConnectionOpener};
use crate::transport::{ConnectTimeouts, ConnectionEvent, FrameReceiver};

/// The longest wait for an event.
const BOUND: Duration = Duration::from_secs(60);

/// The size of a frame's body. Only a few such frames fit into a socket's buffer.
const BODY_BYTES: usize = 100_000;

/// Returns a keyring that lists its own key as the key of `PEER`, so that both ends of a connection
/// can use the same keyring.
fn keyring() -> Arc<Keyring> {
    let secret = SecretKey::generate().unwrap();
    let peers = [(PEER, vec![secret.public_key()])].into();
    Arc::new(Keyring { secret, peers })
}

/// A frame sender that is connected to a frame receiver. The test's thread does the work of the
/// input and output threads of both servers. Only the connection attempt runs on a thread of its
/// own.
struct Pair {
    sender: TransportBinding,
    frame_sender: Box<dyn FrameSender>,
    receiver: TransportBinding,
    _folder: TempDir,
}

impl Pair {
    fn connect() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let url = |pid| format!("ipc://{}/{pid}", folder.path().display());
        let keys = keyring();
        let sender = listen(&Endpoint::parse(&url(OWN)), &keys, LinkLimits::TEST).unwrap();
        let mut receiver = listen(&Endpoint::parse(&url(PEER)), &keys, LinkLimits::TEST).unwrap();

        let mut frame_sender =
            sender.dialer.frame_sender(PEER, &Endpoint::parse(&url(PEER)), Some(&keys));
        frame_sender.connect(ConnectTimeouts::SHORTEST);
        while sender.notified.try_recv().is_err() {
            receiver.frame_receiver.wait(Some(Duration::from_millis(1))).unwrap();
        }
        assert_eq!(frame_sender.poll(Time::START), Some(ConnectionEvent::Made));
        Self { sender, frame_sender, receiver, _folder: folder }
    }

    fn send(&mut self, frames: usize) {
        for _ in 0..frames {
            let frame = Frame { header: header(1), payload: single(&[7; BODY_BYTES]) };
            self.frame_sender.send(frame).unwrap();
        }
    }

    /// Receives frames until the sending side has no more to write, and returns how many have
    /// arrived. Like a real output thread, it polls the frame sender only after a wake-up.
    fn receive_all(&mut self) -> usize {
        let mut frames = 0;
        loop {
            self.receiver.frame_receiver.rearm().unwrap();
            while let Some(received) = self.receiver.frame_receiver.receive().unwrap() {
                assert!(received.frame.unwrap().payload.body == [7; BODY_BYTES][..]);
                frames += 1;
            }
            self.sender.frame_receiver.rearm().unwrap();
            if self.sender.notified.try_recv().is_err() {
                return frames;
            }
            assert_eq!(self.frame_sender.poll(Time::START), None);
        }
    }
}

#[test]
fn space_in_a_full_socket_wakes_the_output_thread() {
    let mut pair = Pair::connect();
    pair.send(10);
    assert_eq!(pair.frame_sender.poll_timeout(), None, "no timer retries");
    assert_eq!(pair.receive_all(), 10);
}

#[test]
fn a_full_backlog_drops_whole_frames_and_keeps_the_connection() {
    let mut pair = Pair::connect();
    pair.send(100);
    let fitting = LinkLimits::TEST.max_queued_bytes() / BODY_BYTES;
    let received = pair.receive_all();
    assert!((fitting..100).contains(&received), "{received}");
    pair.send(1);
    assert_eq!(pair.receive_all(), 1);
}

#[test]
fn a_closed_connection_wakes_the_output_thread() {
    let Pair { mut sender, mut frame_sender, receiver, _folder } = Pair::connect();
    drop(receiver);
    sender.frame_receiver.wait(Some(BOUND)).unwrap();
    sender.notified.try_recv().unwrap();
    assert_eq!(frame_sender.poll(Time::START), Some(ConnectionEvent::Lost));
}

#[test]
fn frames_are_received_although_their_connection_has_closed() {
    let Pair { mut frame_sender, mut receiver, .. } = Pair::connect();
    frame_sender.send(Frame { header: header(1), payload: single(b"goodbye") }).unwrap();
    frame_sender.close(Duration::ZERO);
    receiver.frame_receiver.wait(Some(BOUND)).unwrap();
    assert!(receiver.frame_receiver.receive().unwrap().is_some());
}

/// A single socket event announces both the client's bytes and the end of its connection, so the
/// frame receiver must read to the end without waiting for a second event.
#[test]
fn a_connection_that_ends_after_its_bytes_is_closed_before_its_timeout() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("socket");
    let url = format!("ipc://{}", path.display());
    let TransportBinding { mut frame_receiver, .. } =
        listen(&Endpoint::parse(&url), &keyring(), LinkLimits::TEST).unwrap();
    let mut client = UnixStream::connect(path).unwrap();
    client.write_all(b"\x16\x03").unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    client.set_nonblocking(true).unwrap();
    while client.read(&mut [0]).is_err() {
        frame_receiver.wait(Some(Duration::from_millis(1))).unwrap();
    }
    assert_eq!(frame_receiver.poll_rejection(), None);
}

/// Connecting to the peer would cause a DNS lookup too. This test therefore never connects its
/// frame sender, so that only the incoming connection can cause the lookup. That is realistic,
/// because a server may stop connecting to a peer that has ended.
#[test]
fn a_connection_from_an_unknown_address_updates_the_addresses_of_peers() {
    let keys = keyring();
    let addresses = PeerAddresses::default();
    let poll = Poll::new().unwrap();
    let (notify, _notified) = bounded(1);
    let watcher =
        Arc::new(SocketWatcher::new(poll.registry().try_clone().unwrap(), notify.clone()));
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let listener = Listener::bind(&any_port.into()).unwrap();
    let own_address = listener.socket().local_addr().unwrap().as_socket().unwrap();
    let acceptor = TlsAcceptor::new(Arc::clone(&keys), addresses.clone(), 0, 0, Instant::now());
    let lookup = AddressLookup::new(addresses.clone());
    let mut frame_receiver =
        TlsFrameReceiver::new(poll, listener, acceptor, lookup, Arc::clone(&watcher)).unwrap();
    let launcher = AttemptLauncher::new(notify).unwrap();
    let dialer = TlsDialer { watcher, addresses: addresses.clone(), launcher, max_queued_bytes: 0 };
    let _frame_sender =
        dialer.frame_sender(PEER, &Endpoint::parse("tcp://localhost:1"), Some(&keys));
    let is_known = || addresses.contains(own_address.ip(), &keys);
    assert!(!is_known());

    let _connection = TcpStream::connect(own_address).unwrap();
    let began = Instant::now();
    while !is_known() {
        assert!(began.elapsed() < BOUND, "the url is not looked up");
        frame_receiver.wait(Some(Duration::from_millis(1))).unwrap();
    }
}

fn opener(url: &str) -> TlsOpener {
    let registry = Poll::new().unwrap().registry().try_clone().unwrap();
    let (notify, _) = bounded(1);
    let watcher = Arc::new(SocketWatcher::new(registry, notify));
    let addresses = PeerAddresses::default();
    TlsOpener { peer: PEER, url: Endpoint::parse(url), watcher, addresses, max_queued_bytes: 0 }
}

#[test]
fn the_lookup_of_an_attempt_updates_the_addresses_of_the_peer() {
    let opener = opener("tcp://10.0.0.2:4001");
    opener.resolve(&opener.url).unwrap();
    assert!(opener.addresses.contains([10, 0, 0, 2].into(), &keyring()));
}

#[test]
#[cfg(target_os = "linux")]
fn a_handshake_times_out_although_every_read_is_interrupted() {
    harness::with_system_faults(&["recv:EINTR:100"], || {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap();
        let opener = opener(&format!("tcp://{address}"));
        let candidate = opener.resolve(&opener.url).unwrap().remove(0);
        let socket = TcpStream::connect(address).unwrap().into();
        let timeout = Duration::from_millis(50);
        let open = move || opener.open(socket, &candidate, Some(&keyring()), timeout).err();
        let error = harness::within_bound("the handshake times out", open).unwrap();
        assert_eq!(error.cause, ConnectionFailure::Unanswered);
    });
}

#[test]
fn an_address_that_leads_back_to_this_server_causes_a_rejection_only_if_it_is_the_only_one() {
    for has_alternatives in [true, false] {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let url = format!("ipc://{}", path.display());
        let peers = [(PEER, vec![SecretKey::generate().unwrap().public_key()])].into();
        let keys = Arc::new(Keyring { secret: SecretKey::generate().unwrap(), peers });
        let TransportBinding { mut frame_receiver, .. } =
            listen(&Endpoint::parse(&url), &keys, LinkLimits::TEST).unwrap();
        let opener = opener(&url);
        let candidate = CandidateAddress {
            has_alternatives,
            ..opener.resolve(&Endpoint::parse(&url)).unwrap().remove(0)
        };

        let attempt = thread::spawn(move || {
            let mut stream = UnixStream::connect(path).unwrap();
            let socket = OwnedFd::from(stream.try_clone().unwrap()).into();
            let error = opener.open(socket, &candidate, Some(&keys), BOUND).err().unwrap();
            // Wait until the frame receiver has closed the connection. It may have done so already,
            // in which case these calls can fail.
            let _ = stream.shutdown(Shutdown::Write);
            let _ = stream.read_to_end(&mut Vec::new());
            error.cause
        });
        while !attempt.is_finished() {
            frame_receiver.wait(Some(Duration::from_millis(1))).unwrap();
        }
        assert_eq!(attempt.join().unwrap(), ConnectionFailure::OtherServer);
        assert_eq!(frame_receiver.poll_rejection().is_none(), has_alternatives);
    }
}
