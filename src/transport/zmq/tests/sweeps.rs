//! Tests sweeps: a `ZmqFrameReceiver` closes all its connections if far too many are open.

use std::io::{ErrorKind, Read};
use std::os::unix::net::UnixStream;

use super::*;
use crate::transport::zmq::frame_receiver::SPARE_CONNECTIONS;

/// A frame receiver under test. It has no peers, so its connection limit is exactly
/// `SPARE_CONNECTIONS`.
struct Bench {
    frame_receiver: ZmqFrameReceiver,
    folder: TempDir,
}

impl Bench {
    fn new() -> Self {
        harness::raise_open_file_limit();
        let folder = tempfile::tempdir().unwrap();
        let url = Endpoint::parse(&format!("ipc://{}/server", folder.path().display()));
        let frame_receiver = ZmqFrameReceiver::bind(Arc::default(), PEER, &url, MAX_BODY).unwrap();
        Self { frame_receiver, folder }
    }

    /// Opens connections that complete libzmq's handshake and then stay idle, like those that a
    /// proxy leaves behind.
    fn open(&self, count: usize) -> Vec<UnixStream> {
        let open = |_| {
            let mut stream = UnixStream::connect(self.folder.path().join("server")).unwrap();
            let socket = stream.try_clone().unwrap().into();
            assert!(identity::is_expected_server(PEER, &socket, BOUND).unwrap());
            let ready = b"\x04\x1c\x05READY\x0bSocket-Type\0\0\0\x06DEALER";
            io::Write::write_all(&mut stream, ready).unwrap();
            stream.set_nonblocking(true).unwrap();
            stream
        };
        (0..count).map(open).collect()
    }

    /// Does what the input thread does in one iteration of its loop.
    fn turn(&mut self, now: Time) {
        self.frame_receiver.rearm().unwrap();
        assert_eq!(self.frame_receiver.poll_rejection(), None);
        self.frame_receiver.limit_connections(0, now).unwrap();
        assert!(self.frame_receiver.receive().unwrap().is_none());
    }

    /// Runs a `turn`, and checks that it closes none of `connections`.
    ///
    /// libzmq closes connections in the background, so an immediate check could miss a sweep. To
    /// wait for libzmq, this method opens one more connection, and adds it to `connections`. If the
    /// turn has requested a sweep, libzmq begins that sweep before it accepts the new connection.
    #[track_caller]
    fn assert_kept(&mut self, connections: &mut Vec<UnixStream>, now: Time) {
        self.turn(now);
        connections.extend(self.open(1));
        assert!(!connections.iter().any(is_closed));
    }

    fn await_sweep(&mut self, connections: &[UnixStream], now: Time) {
        harness::wait_until(|| {
            self.turn(now);
            connections.iter().all(is_closed)
        });
    }
}

fn is_closed(mut connection: &UnixStream) -> bool {
    !connection.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

#[test]
fn too_many_connections_are_closed_but_not_twice_in_quick_succession() {
    let mut bench = Bench::new();
    let mut connections = bench.open(SPARE_CONNECTIONS);
    bench.assert_kept(&mut connections, Time::START);
    bench.await_sweep(&connections, Time::START);

    connections.clear();
    connections = bench.open(SPARE_CONNECTIONS + 10);
    bench.assert_kept(&mut connections, Time::START + Duration::from_secs(9));
    bench.await_sweep(&connections, Time::START + Duration::from_secs(10));
}

#[test]
fn connections_that_have_ended_do_not_count() {
    let mut bench = Bench::new();
    let mut lasting = bench.open(1);
    for _ in 0..2 * SPARE_CONNECTIONS {
        drop(bench.open(1));
    }
    bench.assert_kept(&mut lasting, Time::START);
}

#[test]
#[cfg(target_os = "linux")]
fn a_sweep_works_although_no_descriptor_is_free() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    // The limit on open files applies to the whole process, so this test runs in a process of its
    // own.
    harness::with_system_faults(&[], || {
        let mut bench = Bench::new();
        let connections = bench.open(SPARE_CONNECTIONS + 1);
        let limit = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: Some(3), ..limit }).unwrap();
        bench.await_sweep(&connections, Time::START);

        setrlimit(Resource::Nofile, limit).unwrap();
        bench.turn(Time::START);
        bench.assert_kept(&mut Vec::new(), Time::START);
    });
}
