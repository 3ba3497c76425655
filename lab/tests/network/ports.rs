//! Another socket holds the port of a peer at first. The peer then receives all earlier messages.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use harness::{BOUND, free_address, try_poll};
use lab::network::Namespace;
use lab::servers::{ONE, THREE, TWO};
use lab::waits::receive;
use lab::worker::{self, Worker};
use raft_cluster::Envelope;
use socket2::SockRef;

use crate::{Running, exchange, servers_at};

const SOCKET_TYPES: [zmq::SocketType; 5] =
    [zmq::REP, zmq::ROUTER, zmq::DEALER, zmq::PUB, zmq::PULL];

/// `occupy` holds the port of server 2 until server 1 connects. Its result stays open.
fn assert_delivered_after<T>(occupy: impl FnOnce(SocketAddr) -> Result<T>) -> Result<()> {
    let addresses = [free_address(), free_address()];
    let servers = servers_at(addresses);
    let start = |pid| servers.start_with(pid, |it| it.heartbeat(Duration::from_millis(50)));
    let one = Running::from(start(ONE)?);
    for id in 0..1_000 {
        one.mailbox.outbox.send(Envelope::to(TWO, "early").with_id(id))?;
    }
    let _open = occupy(addresses[1])?;
    let two = Running::from(start(TWO)?);
    for id in 0..1_000 {
        assert_eq!(receive(&two.mailbox).msg_id, id);
    }
    assert!(one.server.shutdown()?.losses.is_empty());
    Ok(())
}

fn listen(address: SocketAddr) -> Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    SockRef::from(&listener).set_read_timeout(Some(BOUND))?;
    Ok(listener)
}

/// The socket has its own process, which is killed. If a `PUB` or `ROUTER` socket is closed while
/// it reads the start of a TLS handshake, libzmq may abort.
#[test]
fn messages_wait_while_another_zmq_socket_holds_the_port() -> Result<()> {
    for kind in 0..SOCKET_TYPES.len() {
        assert_delivered_after(|address| {
            let mut occupant = Worker::spawn(&(kind, address))?;
            for _ in 0..4 {
                occupant.receive::<()>()?;
            }
            occupant.kill()
        })?;
    }
    Ok(())
}

/// Binds a socket of libzmq, and reports each connection that it accepts.
#[test]
#[ignore = "the test above runs it as the other program"]
#[expect(clippy::disallowed_methods, reason = "no signal interrupts this program")]
fn worker() -> Result<()> {
    let Some((kind, address)) = worker::role::<(usize, SocketAddr)>()? else { return Ok(()) };
    let context = zmq::Context::new();
    let socket = context.socket(SOCKET_TYPES[kind])?;
    let monitor = context.socket(zmq::PAIR)?;
    socket.monitor("inproc://monitor", zmq::SocketEvent::ACCEPTED as i32)?;
    monitor.connect("inproc://monitor")?;
    socket.bind(&format!("tcp://{address}"))?;
    loop {
        monitor.recv_multipart(0)?;
        worker::respond(&())?;
    }
}

#[test]
fn messages_wait_while_an_http_server_holds_the_port() -> Result<()> {
    assert_delivered_after(|address| {
        for connection in listen(address)?.incoming().take(6) {
            let mut connection = connection?;
            // Some connections only check that a program listens, and stay open without a request.
            thread::spawn(move || {
                connection.read_exact(&mut [0; 10])?;
                connection.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            });
        }
        Ok(())
    })
}

#[test]
fn messages_wait_while_a_silent_program_holds_the_port() -> Result<()> {
    assert_delivered_after(|address| {
        let listener = listen(address)?;
        Ok([listener.accept()?, listener.accept()?])
    })
}

/// A socket that connects to a free port may be given that very port, and connect to itself.
#[test]
fn a_connection_to_itself_does_not_keep_the_port() -> Result<()> {
    for host in ["127.0.0.1", "[::1]", "10.0.0.1"] {
        let namespace = Namespace::new()?;
        namespace.run("ip address add 10.0.0.1 dev lo")?;
        namespace.run("sysctl net.ipv4.ip_local_port_range='45000 45009'")?;
        // The kernel prefers even ports for some sockets, and odd ones for others.
        let servers = servers_at([4_001, 45_002, 45_003].map(|port| format!("{host}:{port}")));
        let one = Running::from(namespace.enter(|| servers.start(ONE))?);
        let loops = || namespace.run("ss -tnH state synchronized | awk '$4 == $5'");
        try_poll("a connection to itself", loops, |lines| !lines.is_empty())?;
        for pid in [TWO, THREE] {
            let other = Running::from(namespace.enter(|| servers.start(pid))?);
            exchange(&one, &other)?;
        }
    }
    Ok(())
}

/// Peers reject a process whose incarnation is lower than that of the last one they have heard.
#[test]
fn the_process_that_listens_last_is_the_newer_one() -> Result<()> {
    let namespace = Namespace::new()?;
    let servers = servers_at(["[fd00::1]:4001"]);
    let sockets = || namespace.run("grep sockets: /proc/net/sockstat");
    try_poll("no socket", sockets, |line| line.contains("used 0"))?;
    thread::scope(|scope| {
        // This start waits until the machine has the address.
        let slow = scope.spawn(|| namespace.enter(|| servers.start(ONE)));
        try_poll("a socket", sockets, |line| !line.contains("used 0"))?;
        let (_, quick) =
            namespace.enter(|| servers.start_with(ONE, |it| it.listen("[::1]:4001")))?;
        namespace.run("ip address add fd00::1 dev lo nodad")?;
        let (_, slow) = slow.join().unwrap()?;
        assert!(slow.incarnation().to_string() > quick.incarnation().to_string());
        Ok(())
    })
}
