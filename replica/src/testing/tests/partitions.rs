//! A majority that is connected somehow keeps working.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_cluster::Pid;

use crate::testing::cluster::Cluster;
use crate::testing::tests::journal::Journal;
use crate::testing::tests::{run_all, setting};

/// Returns the servers that `first` can exchange messages with, directly or through others.
fn connected_with(first: Pid, servers: u32, broken: &BTreeSet<(Pid, Pid)>) -> BTreeSet<Pid> {
    let hear = |a: Pid, b: Pid| !broken.contains(&(a, b)) && !broken.contains(&(b, a));
    let mut found = BTreeSet::from([first]);
    let mut new = vec![first];
    while let Some(server) = new.pop() {
        let others = (1..=servers).map(Pid::new).filter(|&other| hear(server, other));
        new.extend(others.filter(|&other| found.insert(other)));
    }
    found
}

/// Breaks connections in a working cluster. Then each server of a connected majority must get an answer.
fn check(seed: u64, servers: u32, broken: &BTreeSet<(Pid, Pid)>) {
    let mut cluster = Cluster::new(servers, seed, Journal::default);
    let first = cluster.propose(Pid::new(1), vec![0; 8]);
    assert!(cluster.wait(first).is_some());
    for &(from, to) in broken {
        cluster.cut(from, to);
    }
    cluster.run(Duration::from_secs(4));
    for pid in (1..=servers).map(Pid::new) {
        if connected_with(pid, servers, broken).len() as u32 > servers / 2 {
            let ticket = cluster.propose(pid, vec![0; 8]);
            let is_answered =
                cluster.run_until(Duration::from_secs(1), |it| it.response(ticket).is_some());
            assert!(is_answered, "server {pid} gets no answer with {broken:?} broken: {cluster:?}");
        }
    }
}

/// Returns the connections whose bits are set in a number. Each direction has a bit.
fn combination(servers: u32, bits: u64) -> BTreeSet<(Pid, Pid)> {
    let pids = || (1..=servers).map(Pid::new);
    let pairs = pids().flat_map(|from| pids().map(move |to| (from, to)));
    let pairs = pairs.filter(|(from, to)| from != to).enumerate();
    pairs.filter(|(bit, _)| bits >> bit & 1 == 1).map(|(_, pair)| pair).collect()
}

#[test]
pub(crate) fn three_servers_survive_each_combination_of_broken_connections() {
    (0..1 << 6).for_each(|bits| check(bits, 3, &combination(3, bits)));
}

/// `SIMULATION_EVERY=1` checks all combinations, apart from the numbering of the followers. The default is
/// every 251st.
#[test]
fn five_servers_survive_combinations_of_broken_connections() {
    let every = setting("SIMULATION_EVERY").unwrap_or(251);
    run_all(0..(1 << 20) / every, |number| {
        let broken = combination(5, number * every);
        let degree = |pid| {
            let outgoing = broken.iter().filter(|(from, _)| *from == pid).count();
            (outgoing, broken.iter().filter(|(_, to)| *to == pid).count())
        };
        let has_majority = (1..=3).any(|pid| connected_with(Pid::new(pid), 5, &broken).len() >= 3);
        // Server 1 leads. Any combination can be sorted like this by renumbering the others.
        if has_majority && (2..=5).map(Pid::new).is_sorted_by_key(degree) {
            check(number * every, 5, &broken);
        }
    });
}

/// The others try to reach it through each other.
#[test]
pub(crate) fn a_dead_server_causes_few_messages() {
    let mut cluster = Cluster::new(7, 1, Journal::default);
    let first = cluster.propose(Pid::new(1), vec![0; 8]);
    assert!(cluster.wait(first).is_some());
    cluster.kill(Pid::new(7));
    cluster.run(Duration::from_secs(1));
    let before = cluster.network.messages;
    cluster.run(Duration::from_secs(1));
    let messages = cluster.network.messages - before;
    assert!(messages < 500, "{messages} messages in a second");
}
