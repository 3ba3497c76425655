//! Tests TLS clients against a `TlsAcceptor`, without sockets and in virtual time.

mod admission;

use std::io::Write;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ClientConnection, ServerConnection};

use super::acceptor::CONNECTIONS_PER_PEER;
use super::*;
use crate::endpoint::Endpoint;
use crate::id::Pid;
use crate::key::{Keyring, SecretKey};
use crate::link::wire::HEADER_LEN;
use crate::rejection::Rejection;
use crate::stats::{ConnectionFailure, KeyMismatch};
use crate::transport::ACCEPT_TIMEOUT;

const SERVER: Pid = Pid::new(1);
const CLIENT: Pid = Pid::new(2);
const URL: &str = "tcp://server.example:4001";
const MAX_BODY: usize = 40_000;
const SPARE_SLOTS: usize = 16;

fn new_key() -> SecretKey {
    SecretKey::generate().unwrap()
}

fn keyring(own: &SecretKey, peer: Pid, key: &SecretKey) -> Arc<Keyring> {
    Arc::new(Keyring { secret: own.clone(), peers: [(peer, vec![key.public_key()])].into() })
}

/// Returns credentials that present the public key of `victim`, but sign with another key.
fn forged(victim: &SecretKey) -> Arc<CertifiedKey> {
    Arc::new(CertifiedKey::new(victim.certified().cert.clone(), new_key().certified().key.clone()))
}

/// Encrypts a frame whose body is `len` bytes long.
fn frame(client: &mut ClientConnection, len: usize) -> Vec<u8> {
    let body = vec![7; len];
    let plaintext = [&framing::prefix(&body).unwrap()[..], &[0; HEADER_LEN], &body].concat();
    client.writer().write_all(&plaintext).unwrap();
    take_output(client).unwrap()
}

struct Bench {
    acceptor: TlsAcceptor<usize>,
    addresses: PeerAddresses,
    server_key: SecretKey,
    client_key: SecretKey,
    now: Instant,
    closed: Vec<usize>,
    reasons: Vec<Rejection>,
    looked_up: Vec<Pid>,
}

impl Bench {
    fn new() -> Self {
        let server_key = new_key();
        let client_key = new_key();
        let keys = keyring(&server_key, CLIENT, &client_key);
        let addresses = PeerAddresses::default();
        let now = Instant::now();
        Self {
            acceptor: TlsAcceptor::new(keys, addresses.clone(), MAX_BODY, SPARE_SLOTS, now),
            addresses,
            server_key,
            client_key,
            now,
            closed: Vec::new(),
            reasons: Vec::new(),
            looked_up: Vec::new(),
        }
    }

    fn client_keys(&self) -> Arc<Keyring> {
        keyring(&self.client_key, SERVER, &self.server_key)
    }

    fn client_config(&self) -> ClientConfig {
        config::client(&self.client_keys(), SERVER).unwrap()
    }

    /// Opens the connection `id`, and runs all but the last step of its handshake. Returns the
    /// client, which has not yet sent its final handshake messages.
    fn begin(&mut self, id: usize, config: ClientConfig) -> ClientConnection {
        self.acceptor.handle_connected(id, None, self.now);
        self.greet(id, config)
    }

    /// Runs all but the last step of a handshake, and returns the client. Unlike
    /// [`begin`](Self::begin), it requires a connection that was already passed to
    /// `handle_connected`.
    fn greet(&mut self, id: usize, config: ClientConfig) -> ClientConnection {
        let mut client =
            ClientConnection::new(Arc::new(config), Ipv4Addr::LOCALHOST.into()).unwrap();
        let reply = self.send(id, &take_output(&mut client).unwrap());
        decrypt(&mut client, &reply, |_| Ok(())).unwrap();
        client
    }

    fn connect(&mut self, id: usize) -> ClientConnection {
        let mut client = self.begin(id, self.client_config());
        self.send(id, &take_output(&mut client).unwrap());
        client
    }

    /// Passes bytes to the acceptor, and returns its reply.
    fn send(&mut self, id: usize, bytes: &[u8]) -> Vec<u8> {
        self.now += Duration::from_micros(1);
        self.acceptor.handle_bytes(id, bytes, self.now);
        self.perform_actions()
    }

    fn perform_actions(&mut self) -> Vec<u8> {
        let mut reply = Vec::new();
        while let Some(action) = self.acceptor.poll_action() {
            match action {
                AcceptorAction::Send(_, bytes) => reply.extend(bytes),
                AcceptorAction::Close(id) => self.closed.push(id),
                AcceptorAction::Report(rejected) => self.reasons.push(rejected.reason),
                AcceptorAction::LookUp(urls) => {
                    self.looked_up.extend(urls.iter().map(|(peer, _)| peer));
                }
            }
        }
        reply
    }

    /// Takes all decrypted frames from the acceptor, and returns how many there were.
    fn frames(&mut self) -> usize {
        let mut count = 0;
        while let Some((frame, _)) = self.acceptor.poll_frame() {
            assert_eq!(frame.authenticated, Some(CLIENT));
            count += 1;
        }
        count
    }
}

#[test]
fn frames_arrive_however_the_bytes_are_split() {
    for piece in [1, 100, 8_192] {
        let mut bench = Bench::new();
        let mut client = bench.begin(0, bench.client_config());
        for bytes in [0, 1, MAX_BODY, 0].map(|len| frame(&mut client, len)).concat().chunks(piece) {
            bench.send(0, bytes);
        }
        assert_eq!(bench.frames(), 4, "pieces of {piece} bytes");
    }
}

#[test]
fn a_client_is_confirmed_only_if_its_key_is_listed() {
    let mut bench = Bench::new();
    let unlisted = keyring(&new_key(), SERVER, &bench.server_key);
    for (id, keys, is_listed) in [(0, bench.client_keys(), true), (1, unlisted, false)] {
        let mut client = TlsClient::new(&keys, SERVER, &Endpoint::parse(URL)).unwrap();
        bench.acceptor.handle_connected(id, None, bench.now);
        let reply = bench.send(id, &client.take_output().unwrap());
        client.handle_bytes(&reply).unwrap();
        assert!(!client.is_confirmed());
        let reply = bench.send(id, &client.take_output().unwrap());
        let is_denied = client.handle_bytes(&reply).is_err_and(|error| {
            client.mismatch(&error) == Some(ConnectionFailure::Keys(KeyMismatch::OwnKeyRejected))
        });
        assert_eq!(is_denied, !is_listed);
        assert_eq!(client.is_confirmed(), is_listed);
    }
    assert_eq!(bench.closed, [1]);
    assert_eq!(bench.reasons, [Rejection::UnlistedKey]);
}

#[test]
fn a_client_sends_a_server_name_if_the_url_has_a_host_name() {
    let keys = Bench::new().client_keys();
    for (url, expected) in [
        ("tcp://db-1.example.com:4001", Some("db-1.example.com")),
        ("tcp://db-1.example.com.:4001", Some("db-1.example.com")),
        ("tcp://db_1:4001", Some("db_1")),
        ("tcp://10.0.0.1:4001", None),
        ("tcp://[fe80::1%eth0]:4001", None),
        ("ipc:///run/db:1", None),
    ] {
        let hello =
            TlsClient::new(&keys, SERVER, &Endpoint::parse(url)).unwrap().take_output().unwrap();
        let mut proxy = rustls::server::Acceptor::default();
        proxy.read_tls(&mut &hello[..]).unwrap();
        let accepted = proxy.accept().unwrap().unwrap();
        assert_eq!(accepted.client_hello().server_name(), expected, "{url}");
    }
}

#[test]
fn an_unauthenticated_alert_blames_no_key() {
    const ACCESS_DENIED: [u8; 7] = [21, 3, 3, 0, 2, 2, 49];
    let mut bench = Bench::new();
    bench.acceptor.handle_connected(0, None, bench.now);
    bench.send(0, &ACCESS_DENIED);
    assert_eq!(bench.reasons, [Rejection::Handshake]);

    let mut client = TlsClient::new(&bench.client_keys(), SERVER, &Endpoint::parse(URL)).unwrap();
    let error = client.handle_bytes(&ACCESS_DENIED).unwrap_err();
    assert_eq!(client.mismatch(&error), None);

    // An unencrypted alert must not be believed even after the server has proved its identity,
    // because an attacker on the network path could have inserted it.
    let mut client = TlsClient::new(&bench.client_keys(), SERVER, &Endpoint::parse(URL)).unwrap();
    bench.acceptor.handle_connected(1, None, bench.now);
    let reply = bench.send(1, &client.take_output().unwrap());
    client.handle_bytes(&reply).unwrap();
    let error = client.handle_bytes(&ACCESS_DENIED).unwrap_err();
    assert_eq!(client.mismatch(&error), None);
}

#[test]
fn a_client_needs_the_secret_of_the_key_that_it_presents() {
    let mut bench = Bench::new();
    let mut config = bench.client_config();
    config.client_auth_cert_resolver =
        Arc::new(AlwaysResolvesClientRawPublicKeys::new(forged(&bench.client_key)));
    let mut client = bench.begin(0, config);
    bench.send(0, &frame(&mut client, 1));
    assert_eq!(bench.frames(), 0);
    assert_eq!(bench.reasons, [Rejection::UnlistedKey]);
}

#[test]
fn a_server_needs_the_secret_key_of_the_expected_peer() {
    let bench = Bench::new();
    let accepts = |expected, presented| {
        let keys = keyring(&bench.server_key, CLIENT, &bench.client_key);
        let mut config = config::server(&keys).unwrap();
        config.cert_resolver = Arc::new(AlwaysResolvesServerRawPublicKeys::new(presented));
        let mut server = ServerConnection::new(Arc::new(config)).unwrap();
        let mut client =
            TlsClient::new(&bench.client_keys(), expected, &Endpoint::parse(URL)).unwrap();
        decrypt(&mut server, &client.take_output().unwrap(), |_| Ok(())).unwrap();
        client.handle_bytes(&take_output(&mut server).unwrap()).is_ok()
    };
    assert!(accepts(SERVER, bench.server_key.certified()));
    assert!(!accepts(SERVER, forged(&bench.server_key)));
    assert!(!accepts(Pid::new(3), bench.server_key.certified()));
}

#[test]
fn changed_repeated_and_oversized_frames_close_the_connection() {
    let mut bench = Bench::new();
    let mut changed = frame(&mut bench.connect(0), 100);
    changed[300] ^= 1;
    let repeated = frame(&mut bench.connect(1), 100);
    bench.send(1, &repeated);
    assert_eq!(bench.frames(), 1);
    let oversized = frame(&mut bench.connect(2), MAX_BODY + 1);
    for (id, bytes) in [changed, repeated, oversized].iter().enumerate() {
        bench.send(id, bytes);
    }
    assert_eq!(bench.frames(), 0);
    assert_eq!(bench.closed, [0, 1, 2]);
    assert_eq!(bench.reasons, [Rejection::Malformed; 3]);
}

#[test]
fn revoking_a_key_ends_its_connections_handshakes_and_unread_frames() {
    let mut bench = Bench::new();
    let mut established = bench.connect(0);
    let mut pending = bench.begin(1, bench.client_config());
    bench.send(0, &frame(&mut established, 1));
    bench.acceptor.handle_keys(keyring(&bench.server_key, CLIENT, &new_key()), bench.now);
    bench.send(0, &frame(&mut established, 1));
    bench.send(1, &frame(&mut pending, 1));
    assert_eq!(bench.frames(), 0);
    assert_eq!(bench.closed, [0, 1]);
    assert_eq!(bench.reasons, [Rejection::UnlistedKey; 2]);
}

#[test]
fn a_connection_outlives_a_new_server_key_and_new_traffic_keys() {
    let mut bench = Bench::new();
    let mut client = bench.connect(0);
    bench.acceptor.handle_keys(keyring(&new_key(), CLIENT, &bench.client_key), bench.now);
    for _ in 0..100 {
        // In production, rustls refreshes the traffic keys by itself after 2^24 records.
        client.refresh_traffic_keys().unwrap();
        assert!(bench.send(0, &frame(&mut client, 1)).is_empty());
    }
    assert_eq!(bench.frames(), 100);
}

#[test]
fn only_incomplete_handshakes_time_out() {
    let mut bench = Bench::new();
    bench.connect(0);
    let deadline = bench.now + ACCEPT_TIMEOUT;
    bench.acceptor.handle_connected(1, None, bench.now);
    bench.begin(2, bench.client_config());
    assert_eq!(bench.acceptor.poll_timeout(), Some(deadline));
    bench.acceptor.handle_timeout(deadline - Duration::from_millis(1));
    assert_eq!(bench.acceptor.poll_action(), None);
    bench.acceptor.handle_timeout(deadline);
    bench.perform_actions();
    assert_eq!(bench.closed, [1, 2]);
    assert_eq!(bench.acceptor.poll_timeout(), None);
}

#[test]
fn a_long_handshake_is_rejected() {
    let mut bench = Bench::new();
    bench.acceptor.handle_connected(0, None, bench.now);
    // Build a TLS record of 8 KiB. Its content is the beginning of a `ClientHello` that claims to
    // have 60 KiB.
    let record = [&[22, 3, 1, 0x20, 0, 1, 0, 0xf0, 0][..], &[0; 8_188]].concat();
    bench.send(0, &record);
    assert!(bench.closed.is_empty());
    bench.send(0, &record);
    assert_eq!(bench.reasons, [Rejection::Handshake]);
}

#[test]
fn a_peer_with_too_many_connections_loses_the_one_that_was_idle_longest() {
    let mut bench = Bench::new();
    let mut clients: Vec<_> = (0..CONNECTIONS_PER_PEER).map(|id| bench.connect(id)).collect();
    bench.send(0, &frame(&mut clients[0], 1));
    bench.connect(CONNECTIONS_PER_PEER);
    assert_eq!(bench.closed, [1]);
    assert_eq!(bench.reasons, []);
}
