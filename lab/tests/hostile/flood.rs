//! Ten thousand connections to a server with keys take bounded memory and file descriptors.

use std::io::Write;
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use lab::BOUND;
use lab::waits::poll;
use socket2::SockRef;

use crate::siege::{Siege, VICTIM, assert_answers, raise_file_limit};

const CONNECTIONS: usize = 10_000;

/// How many threads attack at once.
const ATTACKERS: usize = 20;

/// How many descriptors libzmq may keep after an attack (SECURITY.md).
const MAX_LEAKED: usize = 128;

/// The start of a TLS record of 16 KiB.
const RECORD: &[u8] = b"\x16\x03\x01\x40\x00";

/// Runs the attack on each connection. The connections that it returns stay open until the end.
fn flood(attack: fn(TcpStream) -> Option<TcpStream>) {
    assert!(raise_file_limit() > CONNECTIONS as u64 + 500, "raise the limit of open files");
    let mut siege = Siege::with_keys();
    let (address, before) = (siege.address(VICTIM), siege.victim.descriptors());
    let connect = move |_| {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_write_timeout(Some(BOUND)).unwrap();
        attack(stream)
    };
    let attacker = move || (0..CONNECTIONS / ATTACKERS).filter_map(connect).collect::<Vec<_>>();
    let attackers: Vec<_> = (0..ATTACKERS).map(|_| thread::spawn(attacker)).collect();
    let mut peak = before;
    while !attackers.iter().all(thread::JoinHandle::is_finished) {
        peak = peak.max(siege.victim.descriptors());
        siege.assert_serving();
    }
    let _open: Vec<_> = attackers.into_iter().map(|thread| thread.join().unwrap()).collect();
    assert_answers(&siege.late_peer().0, 0..100);
    let is_released = |open: &usize| *open <= before + MAX_LEAKED;
    let after = poll("descriptors to be closed", || siege.victim.descriptors(), is_released);
    println!("descriptors: {before} before, {peak} at most, {after} afterwards");
    assert!(peak < 2_000, "{peak} descriptors");
    siege.assert_unharmed(128 << 10);
}

#[test]
fn silent_connections_do_no_harm() {
    flood(Some);
}

#[test]
fn connections_with_garbage_do_no_harm() {
    flood(|mut stream| stream.write_all(&[0x5a; 1_000]).is_ok().then_some(stream));
}

#[test]
fn connections_with_incomplete_records_do_no_harm() {
    flood(|mut stream| {
        stream.write_all(&[RECORD, &[1; 16_000]].concat()).is_ok().then_some(stream)
    });
}

#[test]
fn connections_with_endless_data_do_no_harm() {
    flood(|mut stream| {
        let bytes = [RECORD, &[1; 16 << 10]].concat();
        while stream.write_all(&bytes).is_ok() {}
        None
    });
}

/// libzmq can fail to close some of these connections.
#[test]
fn connections_that_are_reset_with_unread_data_do_no_harm() {
    flood(|mut stream| {
        SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
        // The server may close the connection first.
        let _ = stream.write_all(&[1; 64 << 10]);
        None
    });
}
