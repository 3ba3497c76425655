//! A server under attack serves its peers in bounded memory, and delivers only their messages.

mod strangers;
mod victim;

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;
use std::{iter, thread};

use anyhow::Result;
use fastrand::Rng;
use harness::free_address;
use lab::servers::Servers;
use raft_cluster::Pid;
use socket2::SockRef;

use victim::{Request, Victim, assert_echoes, connect};

/// Frames of ZMTP, the protocol of libzmq.
const READY: &[u8] = b"\x04\x1c\x05READY\x0bSocket-Type\0\0\0\x06DEALER";
const PING: &[u8] = b"\x04\x17\x04PING\0\0sixteen bytes...";
const MESSAGE: &[u8] = b"\x02\0\0\0\0\0\0\0\x08nonsense";

/// The header of a TLS record of 16 KiB.
const TLS_RECORD: &[u8] = b"\x16\x03\x01\x40\x00";

/// Takes a connection to some stage of the handshake.
type Stage = fn(&mut TcpStream) -> io::Result<()>;

const STAGES: [Stage; 3] = [|_| Ok(()), |stream| stream.write_all(&greeting("NULL")), handshake];

#[test]
fn garbage_is_rejected_at_each_stage_of_the_handshake() -> Result<()> {
    let mut garbage = vec![
        b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec(),
        [TLS_RECORD, &noise(500)].concat(),
        [greeting("PLAIN"), noise(1_000)].concat(),
        [greeting("unknown"), noise(1_000)].concat(),
        vec![0; 10_000],
        vec![0xff; 10_000],
        // Frames that are too long, empty or unexpected.
        command_header(usize::MAX >> 1),
        [&[2][..], &[0xff; 8]].concat(),
        vec![4, 0],
        vec![5, 1, 0],
        b"\x04\x06\x05ERROR".to_vec(),
    ];
    garbage.extend((1..4_096).step_by(41).map(noise));
    Victim::each(|mut victim| {
        for (stage, bytes) in STAGES.iter().flat_map(|stage| iter::repeat(stage).zip(&garbage)) {
            let mut stream = connect(victim.address);
            assert_no_timeout(stage(&mut stream).and_then(|()| stream.write_all(bytes)));
            assert_no_timeout(stream.shutdown(Shutdown::Write));
            await_close(stream);
        }
        assert!(victim.assert_unharmed(16)?.rejected > 0);
        Ok(())
    })
}

#[test]
fn endless_bytes_from_a_client_that_does_not_read_take_bounded_memory() -> Result<()> {
    let mut attacks = STAGES.map(|stage| (stage, noise(64 << 10).repeat(512))).to_vec();
    attacks.extend([PING, MESSAGE].map(|frame| (handshake as Stage, frame.repeat(500_000))));
    Victim::each(|mut victim| {
        for (stage, bytes) in &attacks {
            let mut stream = connect(victim.address);
            assert_no_timeout(stage(&mut stream).and_then(|()| stream.write_all(bytes)));
        }
        victim.assert_unharmed(24).map(drop)
    })
}

#[test]
fn thousands_of_incomplete_handshakes_keep_no_peer_out() -> Result<()> {
    let zmtp = [&greeting("NULL"), READY].concat();
    let prefixes = [&[], &zmtp[..5], &zmtp[..32], &zmtp[..64], &zmtp[..74], TLS_RECORD];
    Victim::each(|mut victim| {
        let prefixes = prefixes.iter().cycle().take(2_000);
        let open: Vec<_> = prefixes.map(|bytes| send(connect(victim.address), bytes)).collect();
        victim.assert_unharmed(128)?;
        assert_echoes(&victim.start_late_peer()?.0, 0..100);
        for stream in open {
            await_close(stream);
        }
        victim.assert_unharmed(128).map(drop)
    })
}

#[test]
fn large_commands_in_the_handshake_take_bounded_memory() -> Result<()> {
    Victim::each(|mut victim| {
        for length in [60 << 20, (1 << 20) - 1] {
            let incomplete =
                [greeting("NULL"), command_header(length), vec![1; length - 1]].concat();
            thread::scope(|scope| {
                for _ in 0..10 {
                    scope.spawn(|| await_close(send(connect(victim.address), &incomplete)));
                }
            });
        }
        victim.assert_unharmed(24).map(drop)
    })
}

/// There are more failures than libzmq can queue events for.
#[test]
fn failed_handshakes_during_a_full_inbox_do_not_block_peers() -> Result<()> {
    Victim::each(|mut victim| {
        let before = victim.call(Request::StopReading)?.rejected;
        let (mailbox, _server) = victim.start_late_peer()?;
        let peer = thread::spawn(move || assert_echoes(&mailbox, 0..6_000));
        let fail = |_| send(connect(victim.address), &greeting("PLAIN"));
        let _open: Vec<_> = (0..5_000).map(fail).collect();
        victim.await_report(|report| report.rejected >= before + 5_000)?;
        victim.call(Request::ResumeReading)?;
        peer.join().unwrap();
        victim.assert_unharmed(160).map(drop)
    })
}

#[test]
fn clients_with_unlisted_keys_take_bounded_memory() -> Result<()> {
    let mut victim = Victim::with_keys()?;
    let mut servers = Servers::at([victim.address]).with_keys();
    for round in 1..=25 {
        let start = |_| {
            servers.urls.insert(9, free_address().to_string());
            servers.start_with(Pid::new(9), |builder| builder.linger(Duration::ZERO))
        };
        let _clients: Vec<_> = (0..25).map(start).collect::<Result<_>>()?;
        victim.await_report(|report| report.rejected >= round * 100)?;
    }
    victim.assert_unharmed(64).map(drop)
}

#[test]
fn a_server_under_attack_can_shut_down() -> Result<()> {
    Victim::each(|mut victim| {
        let address = victim.address;
        thread::spawn(move || {
            while let Ok(stream) = TcpStream::connect(address) {
                send(stream, &greeting("PLAIN"));
            }
        });
        victim.await_report(|report| report.rejected > 1_000)?;
        victim.call(Request::ShutDown).map(drop)
    })
}

#[test]
fn floods_of_idle_connections_take_bounded_resources() -> Result<()> {
    flood(Some)?;
    flood(|stream| Some(send(stream, &[0x5a; 1_000])))?;
    flood(|stream| Some(send(stream, &[TLS_RECORD, &[1; 16_000]].concat())))
}

#[test]
fn a_flood_of_endless_records_takes_bounded_resources() -> Result<()> {
    flood(|mut stream| {
        let record = [TLS_RECORD, &[1; 16 << 10]].concat();
        while stream.write_all(&record).is_ok() {}
        None
    })
}

#[test]
fn a_flood_of_resets_with_unread_data_takes_bounded_resources() -> Result<()> {
    flood(|stream| {
        SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
        send(stream, &[1; 64 << 10]);
        None
    })
}

/// Attacks a server with keys on 10,000 connections. Those that `attack` returns stay open.
fn flood(attack: fn(TcpStream) -> Option<TcpStream>) -> Result<()> {
    let mut victim = Victim::with_keys()?;
    let address = victim.address;
    let attacker = move || (0..500).filter_map(|_| attack(connect(address))).collect::<Vec<_>>();
    let attackers = [attacker; 20].map(thread::spawn);
    while !attackers.iter().all(thread::JoinHandle::is_finished) {
        let report = victim.assert_unharmed(128)?;
        assert!(report.descriptors < 600, "{report:?}");
    }
    let _open = attackers.map(|attacker| attacker.join().unwrap());
    assert_echoes(&victim.start_late_peer()?.0, 0..100);
    // The late peer may still hold its connections.
    let max_descriptors = victim.initial.descriptors + 4;
    victim.await_report(|report| report.descriptors <= max_descriptors)?;
    victim.assert_unharmed(128).map(drop)
}

/// Returns the greeting of ZMTP 3.1 with this security mechanism.
fn greeting(mechanism: &str) -> Vec<u8> {
    let mut bytes = [b"\xff\0\0\0\0\0\0\0\x01\x7f\x03\x01", mechanism.as_bytes()].concat();
    bytes.resize(64, 0);
    bytes
}

fn handshake(stream: &mut TcpStream) -> io::Result<()> {
    stream.write_all(&[&greeting("NULL"), READY].concat())?;
    let mut greeting_and_header = [0; 66];
    stream.read_exact(&mut greeting_and_header)?;
    stream.read_exact(&mut vec![0; greeting_and_header[65].into()])
}

fn command_header(length: usize) -> Vec<u8> {
    [&[6][..], &(length as u64).to_be_bytes()].concat()
}

/// Returns random bytes that depend only on their number.
fn noise(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    Rng::with_seed(length as u64).fill(&mut bytes);
    bytes
}

fn send(mut stream: TcpStream, bytes: &[u8]) -> TcpStream {
    assert_no_timeout(stream.write_all(bytes));
    stream
}

fn await_close(mut stream: TcpStream) {
    assert_no_timeout(stream.read_to_end(&mut Vec::new()));
}

/// Allows all other errors, because the server may close a hostile connection at any time.
fn assert_no_timeout<T>(result: io::Result<T>) {
    let is_timeout = result.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
    assert!(!is_timeout, "the server keeps a hostile connection open");
}
