//! Another program, or a connection to itself, first holds the port of a peer. When the peer can
//! listen there, it receives all earlier messages. The last test needs root.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use lab::netns::{
    add_address, connected_to_themselves, held_by_connections_to_themselves, in_own_network,
    limit_ephemeral_ports,
};
use lab::waits::poll;
use lab::{BOUND, Cluster, Transport, await_event, config_text, receive, shut_down};
use raft_cluster::{Config, Envelope, Event, Mailbox, Pid, Server};

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);
const MESSAGES: i64 = 1_000;

fn start(config: &Config, pid: Pid) -> (Mailbox, Server) {
    lab::keys::start(config, pid, |builder| builder.heartbeat(std::time::Duration::from_millis(50)))
        .unwrap()
}

/// Sends messages from server 1 to server 2 while another program holds the port of server 2.
/// `hold` takes the port, and returns a function that waits until server 1 has connected.
fn assert_delivered_after<Kept, Visited: FnOnce() -> Kept>(hold: impl FnOnce(&str) -> Visited) {
    let cluster = Cluster::new(2, Transport::Tcp);
    let visited = hold(cluster.config.url(TWO).unwrap());
    let (one, server_one) = start(&cluster.config, ONE);
    for id in 0..MESSAGES {
        one.outbox.send(Envelope::to(TWO, "early").with_id(id)).unwrap();
    }
    let _kept = visited();
    let (two, server_two) = start(&cluster.config, TWO);
    (0..MESSAGES).for_each(|id| assert_eq!(receive(&two).msg_id, id));
    drop((one, two));
    assert!(shut_down(server_one).all_acknowledged());
    shut_down(server_two);
}

fn listen(url: &str) -> TcpListener {
    TcpListener::bind(url.strip_prefix("tcp://").unwrap()).unwrap()
}

#[test]
fn messages_wait_while_another_zmq_socket_holds_the_port() {
    for kind in [zmq::REP, zmq::ROUTER, zmq::DEALER, zmq::PUB, zmq::PULL] {
        assert_delivered_after(|url| {
            let context = zmq::Context::new();
            let socket = context.socket(kind).unwrap();
            socket.set_linger(0).unwrap();
            socket.monitor("inproc://monitor", zmq::SocketEvent::ACCEPTED as i32).unwrap();
            let visits = context.socket(zmq::PAIR).unwrap();
            visits.set_rcvtimeo(BOUND.as_millis() as i32).unwrap();
            visits.connect("inproc://monitor").unwrap();
            socket.bind(url).unwrap();
            move || {
                // Before each connection of libzmq, another one checks that a program listens.
                (0..4).for_each(|_| drop(visits.recv_multipart(0).unwrap()));
                drop((visits, socket, context));
            }
        });
    }
}

#[test]
fn messages_wait_while_an_http_server_holds_the_port() {
    assert_delivered_after(|url| {
        let listener = listen(url);
        move || {
            for _ in 0..6 {
                let (mut visitor, _) = listener.accept().unwrap();
                // Some visitors only check that a program listens, and say nothing.
                if visitor.read_exact(&mut [0; 10]).is_err() {
                    continue;
                }
                let answer = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n";
                visitor.write_all(answer).unwrap();
            }
        }
    });
}

#[test]
fn messages_wait_while_a_silent_program_holds_the_port() {
    assert_delivered_after(|url| {
        let listener = listen(url);
        // The connections stay open after the port is free.
        move || (0..2).map(|_| listener.accept().unwrap().0).collect::<Vec<TcpStream>>()
    });
}

/// If no program listens on a port, a socket that connects to it may get the same port itself. Then
/// it is connected to itself.
#[test]
fn messages_wait_while_a_connection_to_itself_holds_the_port() {
    const OWN_ADDRESS: &str = "10.77.0.1";
    for host in ["127.0.0.1", "[::1]", OWN_ADDRESS] {
        let test = || {
            add_address(OWN_ADDRESS)?;
            limit_ephemeral_ports(45_000, 45_009)?;
            // The kernel prefers even ports for some sockets, and odd ones for others.
            let urls = [4_001, 45_002, 45_003].map(|port| format!("{host}:{port}"));
            let config: Config = config_text(&urls).parse().unwrap();
            let (one, server_one) = start(&config, ONE);
            poll("a connection to itself", held_by_connections_to_themselves, |ports| {
                !ports.is_empty()
            });
            for pid in [TWO, Pid::new(3)] {
                let (late, late_server) = start(&config, pid);
                await_event(server_one.events(), &Event::Up(pid));
                one.outbox.send(Envelope::to(pid, "met")).unwrap();
                assert_eq!(receive(&late).msg, "met");
                shut_down(late_server);
            }
            poll("its end", connected_to_themselves, Vec::is_empty);
            shut_down(server_one);
            Ok(())
        };
        in_own_network(test).unwrap();
    }
}
