//! A majority that is connected somehow keeps working.

use std::collections::BTreeSet;

use super::*;
use crate::tests::{run_all, setting};

/// Returns the servers that `first` can exchange messages with, directly or through others.
fn connected_with(first: Pid, servers: u32, broken: &BTreeSet<(Pid, Pid)>) -> BTreeSet<Pid> {
    let hear = |a: Pid, b: Pid| !broken.contains(&(a, b)) && !broken.contains(&(b, a));
    let mut found = BTreeSet::from([first]);
    let mut new = vec![first];
    while let Some(server) = new.pop() {
        let others = (1..=servers).map(Pid::new).filter(|&other| hear(server, other));
        for other in others {
            if found.insert(other) {
                new.push(other);
            }
        }
    }
    found
}

/// Breaks links in a working cluster. Then each server of a connected majority must get an answer.
fn check(seed: u64, servers: u32, broken: &BTreeSet<(Pid, Pid)>) {
    let mut cluster = Scenario::with_seed(servers, seed);
    for &(from, to) in broken {
        cluster.cut(from, to);
    }
    cluster.run(seconds(4));
    for pid in (1..=servers).map(Pid::new) {
        if connected_with(pid, servers, broken).len() as u32 > servers / 2 {
            let ticket = cluster.submit(pid, 0);
            let is_answered = cluster.run_until(seconds(1), |it| it.response(ticket).is_some());
            assert!(is_answered, "server {pid} gets no answer with {broken:?} broken: {cluster:?}");
        }
    }
}

/// Returns the links whose bits are set in a number. There is one bit per direction.
fn combination(servers: u32, bits: u64) -> BTreeSet<(Pid, Pid)> {
    let pids = || (1..=servers).map(Pid::new);
    let pairs = pids().flat_map(|from| pids().map(move |to| (from, to)));
    let pairs = pairs.filter(|(from, to)| from != to).enumerate();
    pairs.filter(|(bit, _)| bits >> bit & 1 == 1).map(|(_, pair)| pair).collect()
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn three_servers_survive_each_combination_of_broken_links() {
    for bits in 0..1 << 6 {
        check(bits, 3, &combination(3, bits));
    }
}

/// `SIMULATION_EVERY=1` checks all combinations, apart from the numbering of the followers. The
/// default is every 251st.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn five_servers_survive_combinations_of_broken_links() {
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
fn a_dead_server_causes_few_messages() {
    let mut cluster = Scenario::new(7);
    cluster.kill(Pid::new(7));
    cluster.run(seconds(1));
    let before = cluster.network.messages;
    cluster.run(seconds(1));
    let messages = cluster.network.messages - before;
    assert!(messages < 500, "{messages} messages in a second");
}

#[test]
fn a_wiped_server_connects_the_majority_that_it_needs_to_rejoin() {
    let mut cluster = Scenario::new(3);
    cluster.separate(&[ONE], &[THREE]);
    cluster.wipe(TWO);
    cluster.run(seconds(4));
    cluster.start(TWO);
    cluster.wait_for_promotion(TWO);
    cluster.write(THREE, [1]);
}
