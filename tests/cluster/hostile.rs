//! Hostile input: a server rejects it, reports an event, and keeps serving its peers.
//!
//! The decoder of frames is fuzzed in `fuzz/`. Attacks on the handshake, with and without keys, are
//! in `lab/tests/hostile`.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use harness::BOUND;
use raft_cluster::{Config, Envelope, Event, Mailbox, Rejection, Server};

use crate::support::{
    Cluster, ONE, THREE, TWO, await_event, await_rejection, builder, free_url, receive, start,
};

/// Checks that messages between two servers still arrive.
fn assert_serving([(one, _), (two, _)]: &[(Mailbox, Server); 2]) {
    one.outbox.send(Envelope::to(TWO, "still there?")).unwrap();
    let question = receive(two);
    assert_eq!(question.msg, "still there?");
    two.outbox.send(question.reply("still here")).unwrap();
    assert_eq!(receive(one).msg, "still here");
}

#[test]
fn a_connection_that_does_not_speak_zmtp_is_closed() {
    let seed = 7;
    let mut random = fastrand::Rng::with_seed(seed);
    let noise: Vec<u8> = std::iter::repeat_with(|| random.u8(..)).take(100_000).collect();
    let cluster = Cluster::over_tcp(2);
    let servers = cluster.start_all();
    let [(_, server_one), _] = &servers;
    let address = cluster.url(ONE).strip_prefix("tcp://").unwrap();
    for garbage in [b"GET / HTTP/1.1\r\n\r\n", &noise[..], &noise[..1], &[0xff; 1_000]] {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(BOUND)).unwrap();
        // The server may close the connection before it reads everything.
        let _ = stream.write_all(garbage).and_then(|()| stream.shutdown(Shutdown::Write));
        let end = stream.read_to_end(&mut Vec::new());
        let is_open = end.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock);
        assert!(!is_open, "the connection stays open, seed {seed}");
    }
    await_event(server_one, |event| matches!(event, Event::Rejected { .. }));
    assert_serving(&servers);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "no signal interrupts this test")]
fn malformed_messages_are_rejected() {
    let cluster = Cluster::over_tcp(2);
    let servers = cluster.start_all();
    let [(_, server_one), _] = &servers;
    let context = zmq::Context::new();
    let socket = context.socket(zmq::DEALER).unwrap();
    socket.connect(cluster.url(ONE)).unwrap();
    for parts in [vec![&b""[..]], vec![b"hello"], vec![&[0; 124], b"body"], vec![b"x"; 1_000]] {
        socket.send_multipart(parts, 0).unwrap();
    }
    await_rejection(server_one, Rejection::Malformed);
    socket.send("rcl\x02", 0).unwrap();
    await_rejection(server_one, Rejection::Version(2));
    assert_serving(&servers);
}

#[test]
fn unlisted_servers_and_other_clusters_are_rejected() {
    let cluster = Cluster::over_tcp(3);
    let listed = cluster.only(&[ONE, TWO]);
    let servers = [ONE, TWO].map(|pid| start(builder(&listed, pid)));
    let [(_, server_one), _] = &servers;
    let (three, server_three) = cluster.start(THREE);
    three.outbox.send(Envelope::broadcast("let me in")).unwrap();
    await_rejection(server_one, Rejection::UnknownSender(THREE));

    let other = Config::builder().cluster("other").server(ONE, cluster.url(ONE));
    let other = other.server(TWO, free_url()).build().unwrap();
    let (two, server_two) = start(builder(&other, TWO));
    two.outbox.send(Envelope::broadcast("let me in")).unwrap();
    await_rejection(server_one, Rejection::OtherCluster);
    assert_serving(&servers);
    // A shutdown would wait for the linger time, since no server acknowledges their messages.
    server_three.abort();
    server_two.abort();
}
