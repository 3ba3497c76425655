//! Commands and reads, from many threads and across restarts.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use raft_replica::{Config, Pid, ProposeError, Replica, RequestId};

use crate::support::{Cluster, Sum};

#[test]
fn concurrent_callers_on_all_servers_agree_and_the_servers_remember() {
    let cluster = Cluster::new(3);
    let sum = add_concurrently(&cluster.start_all());
    assert_eq!(cluster.start_all()[0].propose(&vec![1]).unwrap(), sum + 1);
}

/// A heartbeat would hide a lost wake-up.
#[test]
fn commands_and_reads_need_no_heartbeat() {
    let cluster = Cluster::new(1);
    let builder = cluster.builder(1).election_timeout(Duration::MAX);
    add_concurrently(&[builder.start(Sum::default()).unwrap()]);
}

/// Lets several threads add 1 at a time. Each must get a sum of its own, and then read it on the
/// next server.
fn add_concurrently(servers: &[Replica<Sum>]) -> u64 {
    const THREADS: u64 = 9;
    const COMMANDS: u64 = 50;
    let server = |number: u64| &servers[number as usize % servers.len()];
    let add = &|number| {
        let sum = server(number).propose(&vec![1]).unwrap();
        assert!(server(number + 1).read(|state| state.0).unwrap() >= sum);
        sum
    };
    let sums: BTreeSet<u64> = thread::scope(|scope| {
        let spawn = |first| scope.spawn(move || Vec::from_iter((first..first + COMMANDS).map(add)));
        let threads: Vec<_> = (0..THREADS).map(spawn).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(sums.into_iter().eq(1..=THREADS * COMMANDS));
    THREADS * COMMANDS
}

#[test]
fn wrong_use_has_clear_errors() {
    let cluster = Cluster::new(1);
    let server = cluster.start(1).unwrap();
    let in_use = format!("{:?}", cluster.start(1).unwrap_err());
    assert!(in_use.contains("another process uses the data directory"), "{in_use}");
    let too_large = format!("{:?}", server.propose(&vec![0; 9 << 20]).unwrap_err());
    assert!(too_large.contains("the limit is 8388608"), "{too_large}");
    let renamed = Config::builder().cluster("other").server(Pid::new(1), "127.0.0.1:4001");
    let renamed = server.reconfigure(&renamed.build().unwrap()).unwrap_err().to_string();
    assert!(renamed.contains("another cluster name"), "{renamed}");
    drop(server);
    let not_listed = format!("{:?}", cluster.start(9).unwrap_err());
    assert!(not_listed.contains('9') && !cluster.data(9).exists(), "{not_listed}");
    let other = Replica::start(&Config::local(3), Pid::new(2), cluster.data(1), Sum::default());
    let other = format!("{:?}", other.unwrap_err());
    assert!(other.contains("belongs to server 1, not to server 2"), "{other}");
}

#[test]
fn a_request_id_is_applied_once_on_any_server_and_after_a_restart() {
    let cluster = Cluster::new(2);
    let servers = cluster.start_all();
    let now = servers[1].cluster_time().unwrap();
    let id = RequestId::at(now);
    assert_eq!(servers[0].propose_once(id, &vec![5]).unwrap(), 5);
    assert_eq!(servers[1].propose_once(RequestId::new(), &vec![1]).unwrap(), 6);
    assert_eq!(servers[1].propose_once(id, &vec![5]).unwrap(), 5);
    assert!(matches!(servers[1].propose_once(id, &vec![7]), Err(ProposeError::Reused)));

    servers[1].snapshot().unwrap();
    drop(servers);
    let servers = cluster.start_all();
    assert_eq!(servers[1].propose_once(id, &vec![5]).unwrap(), 5);
    assert_eq!(servers[1].read(|sum| sum.0), Ok(6));
}
