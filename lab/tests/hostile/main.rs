//! Hostile input to the port of a server. The server must serve its peers in bounded memory, and
//! must not deliver messages under a false name.
//!
//! Each test attacks a server in a separate process over loopback TCP, first without keys and then
//! with keys. Afterwards, messages between the server and a real peer must arrive once and in
//! order. The peak memory of the server must stay within a bound.

mod flood;
mod siege;
mod victim;
mod zmtp;

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use raft_cluster::crossbeam_channel::{TryRecvError, bounded};

use siege::{Siege, VICTIM, assert_answers, raise_file_limit};
use victim::Order;
use zmtp::{GREETING, begin_command, greeting, introduce, introduction, part, ping};

/// Writes the bytes, and waits until the server closes the connection.
pub fn throw(mut stream: TcpStream, bytes: &[u8]) {
    // The server may close the connection before it has read everything.
    let _ = stream.write_all(bytes).and_then(|()| stream.shutdown(Shutdown::Write));
    let mut buffer = [0; 4_096];
    loop {
        match stream.read(&mut buffer) {
            Ok(1..) => {}
            Ok(0) => return,
            Err(error) => {
                assert_ne!(error.kind(), ErrorKind::WouldBlock, "the connection stays open");
                return;
            }
        }
    }
}

fn random(random: &mut fastrand::Rng, length: usize) -> Vec<u8> {
    std::iter::repeat_with(|| random.u8(..)).take(length).collect()
}

#[test]
fn invalid_zmtp_does_no_harm() {
    let seed = 0xbad;
    println!("seed {seed}");
    let hello = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut garbage: Vec<Vec<u8>> = vec![
        b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec(),
        b"SSH-2.0-OpenSSH_9.6\r\n".to_vec(),
        [&hello[..], &random(&mut rng, 506)].concat(),
        vec![0; 10_000],
        vec![0xff; 10_000],
        [greeting("NULL"), random(&mut rng, 1_000)].concat(),
        [greeting("PLAIN"), random(&mut rng, 1_000)].concat(),
        [greeting("no such mechanism"), random(&mut rng, 1_000)].concat(),
        // A command of the greatest possible length.
        [greeting("NULL"), vec![6, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]].concat(),
        [introduction("DEALER", &[]), random(&mut rng, 1_000)].concat(),
    ];
    garbage.extend((0..100).map(|_| {
        let length = rng.usize(1..4_096);
        random(&mut rng, length)
    }));
    // Messages and commands that are too long, empty or unknown, and random bytes.
    let no_messages = [
        vec![2, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
        vec![6, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
        vec![4, 0],
        vec![5, 1, 0],
        vec![4, 6, 5, b'E', b'R', b'R', b'O', b'R'],
        random(&mut rng, 10_000),
    ];
    Siege::each(|siege| {
        for bytes in &garbage {
            throw(siege.connect(), bytes);
        }
        for bytes in &no_messages {
            let mut stream = siege.connect();
            // A server with keys closes the connection here.
            let _ = introduce(&mut stream, &[]);
            throw(stream, bytes);
        }
        let report = siege.assert_unharmed(16 << 10);
        assert!(report.rejected > 0);
        assert_eq!(report.delivered.len(), 1, "{report:?}");
    });
}

/// Starts a connection.
type Begin = fn(&mut TcpStream) -> io::Result<()>;

#[test]
fn endless_bytes_from_a_client_that_does_not_read_do_no_harm() {
    /// More bytes than the server may grow by. Small messages take several times their size in
    /// memory, so fewer bytes are enough.
    const NOISE: usize = 32 << 20;
    const SMALL: usize = NOISE / 4;
    let noise = random(&mut fastrand::Rng::with_seed(7), 64 << 10);
    let nothing: Begin = |_| Ok(());
    let greet: Begin = |stream| stream.write_all(&greeting("NULL"));
    let introduce: Begin = |stream| introduce(stream, &[]);
    let streams = [
        (nothing, noise.clone(), NOISE),
        (greet, noise.clone(), NOISE),
        (introduce, noise, NOISE),
        (introduce, ping().repeat(2_000), SMALL),
        (introduce, part(b"nonsense", false).repeat(4_000), SMALL),
    ];
    Siege::each(|siege| {
        for (begin, endless, bytes) in &streams {
            let mut stream = siege.connect();
            let mut result = begin(&mut stream);
            let mut written = 0;
            while result.is_ok() && written < *bytes {
                result = stream.write_all(endless);
                written += endless.len();
            }
            let timeout = result.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
            assert!(!timeout, "the server neither reads nor closes the connection");
        }
        siege.assert_unharmed(24 << 10);
    });
}

/// How many connections are held open, if the system allows this many files.
const CONNECTIONS: u64 = 2_000;

#[test]
fn thousands_of_incomplete_handshakes_keep_no_peer_out() {
    let count = CONNECTIONS.min((raise_file_limit() - 300) / 2);
    println!("{count} connections");
    let introduction = introduction("DEALER", &[]);
    let beginnings = [
        &[][..],
        &introduction[..5],
        &introduction[..GREETING / 2],
        &introduction[..GREETING],
        &introduction[..GREETING + 10],
        b"\x16\x03\x01\x02\x00\x01",
    ];
    Siege::each(|siege| {
        let mut held = Vec::new();
        for beginning in beginnings.iter().cycle().take(count as usize) {
            let mut stream = siege.connect();
            // The server closes some connections at their first bytes.
            let _ = stream.write_all(beginning);
            held.push(stream);
        }
        siege.assert_serving();
        let (mailbox, _late) = siege.late_peer();
        assert_answers(&mailbox, 0..100);
        for mut stream in held {
            let mut rest = Vec::new();
            if let Err(error) = stream.read_to_end(&mut rest) {
                assert_ne!(error.kind(), ErrorKind::WouldBlock, "the connection stays open");
            }
        }
        siege.assert_unharmed(128 << 10);
    });
}

/// How many connections start a command that they never finish.
const STREAMS: usize = 10;

/// How many bytes each of them writes at most.
const PUSHED: usize = 60 << 20;

/// How many bytes are written at once.
const CHUNK: usize = 64 << 10;

/// How long a blocked connection tries to write.
const PATIENCE: Duration = Duration::from_millis(200);

/// Starts a command of `claimed` bytes on a new connection. Writes as much as the server reads, but
/// never the end.
fn begin(siege: &Siege, claimed: usize) -> TcpStream {
    let mut stream = siege.connect();
    stream.set_write_timeout(Some(PATIENCE)).unwrap();
    let beginning = [greeting("NULL"), begin_command(claimed)].concat();
    let mut result = stream.write_all(&beginning);
    let mut left = PUSHED.min(claimed - 1);
    while result.is_ok() && left > 0 {
        let chunk = left.min(CHUNK);
        result = stream.write_all(&vec![1; chunk]);
        left -= chunk;
    }
    stream
}

/// Starts such commands on [`STREAMS`] connections at once.
fn begin_everywhere(siege: &Siege, claimed: usize) -> Vec<TcpStream> {
    thread::scope(|scope| {
        let begin = || begin(siege, claimed);
        let begun: Vec<_> = (0..STREAMS).map(|_| scope.spawn(begin)).collect();
        begun.into_iter().map(|stream| stream.join().unwrap()).collect()
    })
}

/// Waits until the server closes the connection.
fn assert_ends(mut stream: TcpStream) {
    if let Err(error) = stream.read_to_end(&mut Vec::new()) {
        assert_ne!(error.kind(), ErrorKind::WouldBlock, "the connection stays open");
    }
}

#[test]
fn large_commands_in_the_handshake_take_no_memory() {
    Siege::each(|siege| {
        // The server must not read a command that is larger than any frame.
        for claimed in [PUSHED, (1 << 20) - 1] {
            let begun = begin_everywhere(siege, claimed);
            siege.assert_unharmed(24 << 10);
            begun.into_iter().for_each(assert_ends);
            siege.assert_unharmed(24 << 10);
        }
    });
}

/// More failed handshakes than libzmq can queue events for.
const FAILURES: u64 = 5_000;

/// Opens a connection whose handshake fails, with or without keys.
fn fail(victim: SocketAddr) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(victim)?;
    stream.write_all(&greeting("PLAIN"))?;
    Ok(stream)
}

#[test]
fn failed_handshakes_during_a_full_inbox_do_not_block_peers_forever() {
    let at_once = FAILURES.min((raise_file_limit() - 300) / 2) as usize;
    Siege::each(|siege| {
        let known = siege.victim.order(Order::Ignore).rejected;
        let (late, _late) = siege.late_peer();
        thread::scope(|scope| {
            let talk = scope.spawn(|| assert_answers(&late, 0..6_000));
            let mut connections = Vec::new();
            for _ in 0..FAILURES {
                connections.push(fail(siege.address(VICTIM)).unwrap());
                if connections.len() == at_once {
                    connections.clear();
                }
            }
            siege.await_report(|report| report.rejected >= known + FAILURES);
            siege.victim.order(Order::Listen);
            talk.join().unwrap();
        });
        siege.assert_unharmed(160 << 10);
    });
}

#[test]
fn clients_with_unlisted_keys_do_not_delay_peers() {
    let mut siege = Siege::with_keys();
    let known = siege.await_report(|_| true).rejected;
    for round in 1..=25 {
        let _strangers: Vec<_> = (0..25).map(|_| siege.stranger()).collect();
        siege.await_report(|report| report.rejected >= known + round * 100);
    }
    siege.assert_unharmed(64 << 10);
}

#[test]
fn a_server_under_attack_can_shut_down() {
    Siege::each(|siege| {
        thread::scope(|scope| {
            let (over, is_over) = bounded::<()>(0);
            let siege = &mut *siege;
            let address = siege.address(VICTIM);
            scope.spawn(move || {
                while is_over.try_recv() == Err(TryRecvError::Empty) {
                    // The connection is refused after the server has ended.
                    let _ = fail(address);
                }
            });
            siege.await_report(|report| report.rejected > 1_000);
            siege.victim.order(Order::End);
            drop(over);
        });
    });
}
