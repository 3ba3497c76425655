//! Tests how a `TlsAcceptor` copes with floods of unauthenticated connections, in virtual time.

use std::ops::Range;

use super::*;
use crate::transport::tls::protocol::acceptor::{LOOKUP_INTERVAL, START_GRACE};

/// The id of the peer's connection. The connections of a flood get higher ids.
const PEER: usize = 0;

/// The time that one step of a handshake takes.
const STEP: Duration = Duration::from_micros(200);

/// The time between two connections of a flood.
const FLOOD_GAP: Duration = Duration::from_micros(250);

const PEER_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));

/// A function that maps the id of a flood's connection to its source address.
type AddressOf = fn(usize) -> IpAddr;

/// Returns a source address that belongs to no peer. Each `number` gives a different address.
fn stranger(number: usize) -> IpAddr {
    Ipv4Addr::from_bits(number as u32).into()
}

impl Bench {
    /// Opens a connection whose first bytes are ready to read.
    fn arrive(&mut self, id: usize, address: IpAddr) {
        self.acceptor.handle_connected(id, Some(address), self.now);
        self.acceptor.handle_readable(id);
        self.perform_actions();
    }

    /// Simulates the next handshake step, which takes the time `length`, and returns the id of the
    /// connection that got the step. Returns `None` if the acceptor grants no time slice.
    fn take_slice(&mut self, length: Duration) -> Option<usize> {
        let slice = self.acceptor.poll_handshake(self.now)?;
        let id = slice.id;
        self.acceptor.end_slice(slice, self.now + length);
        Some(id)
    }

    /// Opens a connection for each of `ids`, `FLOOD_GAP` apart, and tries one handshake step after
    /// each. Returns the ids of the connections that got a time slice.
    fn flood(&mut self, ids: Range<usize>, address: AddressOf) -> Vec<usize> {
        let mut served = Vec::new();
        for id in ids {
            self.arrive(id, address(id));
            if let Some(id) = self.take_slice(STEP) {
                served.push(id);
            }
            self.now += FLOOD_GAP;
        }
        served
    }

    /// Opens the peer's connection during a flood, and continues the flood for a round trip of 200
    /// ms. Returns whether the peer gets the next time slice, and is not evicted during the round
    /// trip.
    fn admits_peer_during_flood(&mut self, address: AddressOf) -> bool {
        self.flood(100..2_000, address);
        self.arrive(PEER, PEER_ADDRESS);
        let served = self.flood(2_000..2_800, address);
        served.first() == Some(&PEER) && !self.closed.contains(&PEER)
    }
}

#[test]
fn handshakes_take_a_bounded_share_of_the_time() {
    const CONNECTIONS: usize = 40_000;
    let duration = FLOOD_GAP * CONNECTIONS as u32;
    let floods: [(AddressOf, f64); 2] = [(stranger, 0.1), (|_| PEER_ADDRESS, 0.25)];
    for (address, expected) in floods {
        let mut bench = Bench::new();
        bench.addresses.set_resolved(CLIENT, vec![PEER_ADDRESS]);
        let slices = bench.flood(0..CONNECTIONS, address).len();
        let share = (STEP * slices as u32).div_duration_f64(duration);
        assert!((expected..expected * 1.1).contains(&share), "{share}");
        assert_eq!(bench.closed.len(), CONNECTIONS - SPARE_SLOTS - 1);
    }
}

#[test]
fn a_waiting_handshake_gets_its_slice_at_the_announced_time() {
    let mut bench = Bench::new();
    bench.flood(0..2_000, stranger);
    while bench.take_slice(STEP).is_some() {}
    let due = bench.acceptor.poll_timeout().unwrap();
    assert!(due > bench.now && due <= bench.now + STEP * 10);
    bench.now = due;
    assert!(bench.take_slice(STEP).is_some());
}

#[test]
fn a_suspension_of_the_process_does_not_use_up_the_time_of_handshakes() {
    let mut bench = Bench::new();
    let suspension = Duration::from_secs(60);
    bench.arrive(1, stranger(1));
    bench.take_slice(suspension);
    bench.now += suspension;
    bench.arrive(2, stranger(2));
    assert_eq!(bench.take_slice(STEP), Some(2));
}

#[test]
fn no_flood_from_other_addresses_keeps_out_a_listed_address() {
    let mut bench = Bench::new();
    bench.addresses.set_resolved(CLIENT, vec![PEER_ADDRESS]);
    assert!(bench.admits_peer_during_flood(stranger));
}

#[test]
fn the_address_from_which_a_peer_has_proved_its_key_counts_as_listed() {
    let mut bench = Bench::new();
    bench.acceptor.handle_connected(1, Some(PEER_ADDRESS), bench.now);
    let mut client = bench.greet(1, bench.client_config());
    bench.send(1, &take_output(&mut client).unwrap());
    assert!(bench.admits_peer_during_flood(stranger));
}

#[test]
fn the_address_of_a_removed_peer_has_no_priority() {
    let mut bench = Bench::new();
    bench.addresses.set_resolved(Pid::new(3), vec![PEER_ADDRESS]);
    assert!(!bench.admits_peer_during_flood(stranger));
}

#[test]
fn unknown_addresses_cause_one_lookup_of_the_listed_peers_per_interval() {
    let mut bench = Bench::new();
    bench.addresses.set_url(CLIENT, &Endpoint::parse("tcp://two.test:1"));
    bench.addresses.set_url(Pid::new(3), &Endpoint::parse("tcp://removed.test:1"));
    bench.addresses.set_resolved(CLIENT, vec![PEER_ADDRESS]);
    bench.arrive(PEER, PEER_ADDRESS);
    assert_eq!(bench.looked_up, []);

    let per_interval = LOOKUP_INTERVAL.div_duration_f64(FLOOD_GAP) as usize;
    bench.flood(100..100 + per_interval * 5 / 2, stranger);
    assert_eq!(bench.looked_up, [CLIENT; 3]);
}

#[test]
fn a_flood_from_a_few_addresses_does_not_keep_out_an_unknown_one() {
    assert!(Bench::new().admits_peer_during_flood(|id| stranger(id % 4)));
}

#[test]
fn established_connections_alternate_and_never_wait_for_handshakes() {
    let mut bench = Bench::new();
    bench.connect(0);
    bench.connect(1);
    bench.flood(100..2_000, stranger);
    for id in [1, 1_999, 0, 1] {
        bench.acceptor.handle_readable(id);
    }
    let readable: Vec<_> = std::iter::from_fn(|| bench.acceptor.poll_readable()).collect();
    assert_eq!(readable, [1, 0]);
}

#[test]
fn a_server_that_starts_without_peers_waits_for_their_keys() {
    let mut bench = Bench::new();
    let start_alone = |bench: &mut Bench| {
        let keys = Arc::new(Keyring { secret: bench.server_key.clone(), peers: [].into() });
        let addresses = PeerAddresses::default();
        bench.acceptor = TlsAcceptor::new(keys, addresses, MAX_BODY, SPARE_SLOTS, bench.now);
        bench.arrive(PEER, PEER_ADDRESS);
        assert_eq!(bench.take_slice(STEP), None);
    };
    start_alone(&mut bench);
    bench.acceptor.handle_keys(keyring(&bench.server_key, CLIENT, &bench.client_key), bench.now);
    assert_eq!(bench.take_slice(STEP), Some(PEER));
    let mut client = bench.greet(PEER, bench.client_config());
    bench.send(PEER, &frame(&mut client, 1));
    assert_eq!(bench.frames(), 1);

    // If no peer is added within `START_GRACE`, the server runs the handshakes anyway, so that the
    // clients learn that it does not list their keys.
    start_alone(&mut bench);
    bench.now += START_GRACE;
    assert_eq!(bench.acceptor.poll_timeout(), Some(bench.now));
    assert_eq!(bench.take_slice(STEP), Some(PEER));
}
