//! The options of the builder reach the engine and the transport.

use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use harness::BOUND;
use raft_cluster::ServerEntry;
use raft_replica::{ConditionKind, Config, Event, Pid, ReadError};

use crate::support::{Cluster, Sum, config, wait_for_condition, wait_for_event};

/// A port that the system gives to no other socket, while a server can still listen at it.
struct ReservedPort {
    number: u16,
    /// An accepted connection keeps the port bound after its listener is closed.
    _connection: [TcpStream; 2],
}

impl ReservedPort {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let client = TcpStream::connect(address).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        Self { number: address.port(), _connection: [client, accepted] }
    }
}

#[test]
fn a_join_only_server_joins_a_cluster_but_bootstraps_none() {
    let cluster = Cluster::new(2);
    let two = cluster.builder(2).join_only().start(Sum::default()).unwrap();
    let one = cluster.start(1).unwrap();
    wait_for_condition(&one, ConditionKind::NoCluster, &[]);
    drop(one);
    let one = cluster.start_with(&config(&cluster.site, [1]), 1).unwrap();
    one.reconfigure(&cluster.config).unwrap();
    assert_eq!(two.propose(&vec![1]).unwrap(), 1);
}

#[test]
fn a_server_listens_at_the_address_of_the_builder() {
    let mut cluster = Cluster::new(1);
    let reserved = ReservedPort::new();
    let occupied = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = occupied.local_addr().unwrap().to_string();
    let address = format!("127.0.0.1:{}", reserved.number);
    cluster.config = Config::builder().server(Pid::new(1), url).build().unwrap();
    let server = cluster.builder(1).listen(&address).start(Sum::default()).unwrap();
    assert_eq!(server.propose(&vec![1]).unwrap(), 1);
    TcpStream::connect(address).unwrap();
}

#[test]
fn a_server_that_listens_elsewhere_connects_with_new_members() {
    let cluster = Cluster::new(2);
    let reserved = ReservedPort::new();
    let port = reserved.number;
    let first = || {
        let entry = ServerEntry::new(Pid::new(1), format!("127.0.0.1:{port}"));
        Config::builder().entry(entry.listen(format!("0.0.0.0:{port}")))
    };
    let one = cluster.start_with(&first().build().unwrap(), 1).unwrap();
    let both =
        first().server(Pid::new(2), cluster.config.url(Pid::new(2)).unwrap()).build().unwrap();
    let two = cluster.start_with(&both, 2).unwrap();
    one.reconfigure(&both).unwrap();
    assert_eq!(two.propose(&vec![1]).unwrap(), 1);
}

#[test]
fn an_early_snapshot_replaces_the_log_for_a_new_server() {
    let cluster = Cluster::new(1);
    let one = cluster.builder(1).snapshot_after(1_000).start(Sum::default()).unwrap();
    let events = one.subscribe();
    one.propose(&vec![7; 1_000]).unwrap();
    wait_for_event(&events, |event| matches!(event, Event::Snapshot(_)));
    let both = config(&cluster.site, [1, 2]);
    let two = cluster.start_with(&both, 2).unwrap();
    let events = two.subscribe();
    one.reconfigure(&both).unwrap();
    wait_for_event(&events, |event| matches!(event, Event::SnapshotReceived(_)));
    drop(two);
    assert_eq!(cluster.start_with(&both, 2).unwrap().read(|sum| sum.0), Ok(7));
}

#[test]
fn no_server_campaigns_before_its_election_timeout() {
    let cluster = Cluster::new(2);
    cluster.start_all()[0].propose(&vec![1]).unwrap();
    let start_both = |election_timeout, timeout| {
        let builder =
            |pid| cluster.builder(pid).election_timeout(election_timeout).timeout(timeout);
        [1, 2].map(|pid| builder(pid).start(Sum::default()).unwrap())
    };
    // With the default, the read would succeed.
    let servers = start_both(Duration::MAX, Duration::from_secs(3));
    assert_eq!(servers[0].read(|sum| sum.0), Err(ReadError::TimedOut));
    drop(servers);
    assert_eq!(start_both(Duration::from_millis(200), BOUND)[0].read(|sum| sum.0), Ok(1));
}
