//! Each option works with its smallest and its largest value, also while a peer is away. Many of
//! them are only used then.

use std::thread;
use std::time::Duration;

use harness::{poll, within_bound};
use raft_cluster::{Builder, BusyPoll, Envelope, Mailbox, OnOutage, Pid, Server};

use crate::support::{
    Cluster, ONE, TWO, await_stats, is_unread, receive, shut_down_allowing, start, until_end,
};

type Setter = fn(Builder) -> Builder;

const MILLISECOND: Duration = Duration::from_millis(1);
const MAX_CAPACITY: usize = 1 << 20;

/// A busy machine cannot meet the shortest peer timeout, so `src/link/tests.rs` tries that one in
/// virtual time.
const SMALLEST: [(&str, Setter); 9] = [
    ("outbox_capacity", |builder| builder.outbox_capacity(0)),
    ("inbox_capacity", |builder| builder.inbox_capacity(0)),
    ("window", |builder| builder.window(0)),
    ("max_message", |builder| builder.max_message(0)),
    ("heartbeat", |builder| builder.heartbeat(MILLISECOND)),
    ("reconnect_grace", |builder| builder.reconnect_grace(Duration::ZERO)),
    ("idle_timeout", |builder| builder.idle_timeout(Some(Duration::ZERO))),
    ("linger", |builder| builder.linger(Duration::ZERO)),
    ("busy_poll", |builder| builder.busy_poll(BusyPoll::Never)),
];

/// The heartbeat and the peer timeout limit each other, so they change together.
const LARGEST: [(&str, Setter); 9] = [
    ("outbox_capacity", |builder| builder.outbox_capacity(MAX_CAPACITY)),
    ("inbox_capacity", |builder| builder.inbox_capacity(MAX_CAPACITY)),
    ("window", |builder| builder.window(usize::MAX)),
    ("max_message", |builder| builder.max_message((1 << 31) - 1)),
    ("heartbeat", |builder| builder.heartbeat(Duration::MAX / 3).peer_timeout(Duration::MAX)),
    ("reconnect_grace", |builder| builder.reconnect_grace(Duration::MAX)),
    ("idle_timeout", |builder| builder.idle_timeout(Some(Duration::MAX))),
    ("linger", |builder| builder.linger(Duration::MAX)),
    ("on_outage", |builder| builder.on_outage(OnOutage::Wait)),
];

/// Two servers with the same options.
struct Pair {
    cluster: Cluster,
    options: Vec<Setter>,
}

impl Pair {
    fn start(&self, pid: Pid) -> (Mailbox, Server) {
        let mut builder = self.cluster.builder(pid);
        for set in &self.options {
            builder = set(builder);
        }
        start(builder)
    }

    /// Crashes server 2 twice: while server 1 runs, and while it finishes.
    fn survive_crashes(&self) {
        let (one, server_one) = self.start(ONE);
        let send = |id| one.outbox.send(Envelope::to(TWO, "").with_id(id)).unwrap();
        let (two, server_two) = self.start(TWO);
        send(1);
        assert_eq!(receive(&two).msg_id, 1);
        await_stats(&server_one, TWO, |peer| peer.acknowledged == 1);

        crash(server_two, &server_one);
        send(2);
        let (two, server_two) = self.start(TWO);
        assert_eq!(receive(&two).msg_id, 2);
        await_stats(&server_one, TWO, |peer| peer.acknowledged == 2);

        crash(server_two, &server_one);
        send(3);
        drop(one.outbox);
        let finishing = thread::spawn(move || server_one.finish());
        let (two, server_two) = self.start(TWO);
        let reading = thread::spawn(move || until_end(&two.inbox).count());
        let finished = within_bound("server 1 finishes", move || finishing.join().unwrap());
        // The reading thread may not have taken the message yet.
        shut_down_allowing(server_two, is_unread);
        // With short times, server 1 may give up first. It must then have kept the message.
        match finished {
            Ok(_) => assert_eq!(reading.join().unwrap(), 1),
            Err(error) => {
                let kept = error.report.peers[0].undelivered().count();
                assert!(kept == 1 || reading.join().unwrap() == 1, "{error}");
            }
        }
    }
}

/// Crashes server 2, and waits until server 1 has been refused twice.
fn crash(server_two: Server, server_one: &Server) {
    let refusals = || server_one.stats_of(TWO).unwrap().connection_failures.refused;
    let before = refusals();
    server_two.abort();
    poll("two refusals", refusals, |count| *count >= before + 2);
}

/// Tries each option by itself on a simulated network, and all together on both real transports.
fn try_options(options: &[(&str, Setter)]) {
    let mut cases = Vec::new();
    for &(name, set) in options {
        cases.push((name, Pair { cluster: Cluster::simulated(2), options: vec![set] }));
    }
    let all: Vec<_> = options.iter().map(|(_, set)| *set).collect();
    cases.push(("all over libzmq", Pair { cluster: Cluster::new(2), options: all.clone() }));
    cases.push(("all over TLS", Pair { cluster: Cluster::new(2).with_keys(), options: all }));
    thread::scope(|scope| {
        for (name, pair) in &cases {
            // A panic names its thread.
            let thread = thread::Builder::new().name((*name).to_owned());
            thread.spawn_scoped(scope, || pair.survive_crashes()).unwrap();
        }
    });
}

#[test]
fn servers_survive_crashes_with_the_smallest_value_of_each_option() {
    try_options(&SMALLEST);
}

#[test]
fn servers_survive_crashes_with_the_largest_value_of_each_option() {
    try_options(&LARGEST);
}
