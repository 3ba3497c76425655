//! What has happened to other systems in production.

use std::time::Duration;

use raft_cluster::Pid;

use crate::status::Problem;
use crate::storage::SimulatedDisk;
use crate::testing::cluster::Cluster;
use crate::testing::tests::journal::Journal;

pub(super) const ONE: Pid = Pid::new(1);
pub(super) const TWO: Pid = Pid::new(2);
pub(super) const THREE: Pid = Pid::new(3);
pub(super) const FOUR: Pid = Pid::new(4);

pub(super) fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Proposes commands at a server, and waits for the responses.
pub(super) fn write(cluster: &mut Cluster<Journal>, server: Pid, ids: std::ops::Range<u64>) {
    let tickets: Vec<_> =
        ids.map(|id| cluster.propose(server, id.to_le_bytes().to_vec())).collect();
    for ticket in tickets {
        assert!(cluster.wait(ticket).is_some(), "no response: {cluster:?}");
    }
}

pub(super) fn journal(cluster: &Cluster<Journal>, server: Pid) -> Vec<u64> {
    cluster.read_local(server, |journal| journal.0.clone()).unwrap_or_default()
}

pub(super) fn problem(cluster: &Cluster<Journal>, server: Pid) -> Option<Problem> {
    cluster.status(server).unwrap().problem
}

/// Breaks all connections of a server.
pub(super) fn isolate(cluster: &mut Cluster<Journal>, server: Pid) {
    for other in cluster.pids() {
        cluster.cut(server, other);
        cluster.cut(other, server);
    }
}

/// Removes the last batches from the log, although they were synced.
pub(super) fn lose_last_batches(disk: &SimulatedDisk) {
    let log = disk.names().into_iter().filter(|name| name.ends_with(".log"));
    for name in log {
        disk.damage(&name, |content| {
            let end = content.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            let kept = end.saturating_sub(300);
            content[kept..end].fill(0);
        });
    }
}

#[test]
pub(crate) fn a_server_that_lost_entries_does_not_vote_them_away() {
    let mut cluster = Cluster::new(3, 1, Journal::default);
    write(&mut cluster, ONE, 1..2);
    isolate(&mut cluster, THREE);
    write(&mut cluster, ONE, 2..40);
    cluster.run(seconds(1));
    [ONE, TWO, THREE].into_iter().for_each(|pid| cluster.cut_power(pid));
    lose_last_batches(cluster.disk(TWO));
    cluster.repair();
    // Servers 2 and 3 are a majority, but only server 1 has all acknowledged commands.
    cluster.start(TWO);
    cluster.start(THREE);
    cluster.run(seconds(10));
    assert_eq!(problem(&cluster, TWO), Some(Problem::LostEntries));
    assert_eq!(problem(&cluster, THREE), Some(Problem::NoLeader));
    cluster.start(ONE);
    write(&mut cluster, THREE, 40..41);
    cluster.run(seconds(2));
    for server in [ONE, TWO, THREE] {
        assert_eq!(journal(&cluster, server), (1..41).collect::<Vec<_>>(), "server {server}");
    }
    // Server 2 has everything again, so it counts again.
    cluster.kill(ONE);
    write(&mut cluster, TWO, 41..42);
}

#[test]
pub(crate) fn a_wiped_server_is_refused_and_replaced_by_one_with_a_new_pid() {
    let mut cluster = Cluster::new(3, 2, Journal::default);
    write(&mut cluster, ONE, 1..20);
    cluster.kill(THREE);
    cluster.add_server(THREE, &[ONE, TWO, THREE]);
    cluster.run(seconds(1));
    assert!(cluster.running().eq([ONE, TWO]), "the new disk has no votes");
    cluster.add_server(FOUR, &[ONE, TWO, FOUR]);
    cluster.reconfigure(TWO, [ONE, TWO, FOUR]);
    cluster.run(seconds(5));
    assert_eq!(cluster.members(), [ONE, TWO, FOUR]);
    assert_eq!(journal(&cluster, FOUR), (1..20).collect::<Vec<_>>());
    cluster.kill(ONE);
    write(&mut cluster, FOUR, 20..21);
}

#[test]
fn all_servers_can_be_replaced_while_the_cluster_works() {
    let mut cluster = Cluster::new(3, 3, Journal::default);
    write(&mut cluster, ONE, 1..10);
    let mut id = 10;
    let steps = [[3, 4, 5], [4, 5, 6]].map(|members| members.map(Pid::new));
    for (members, stays) in steps.into_iter().zip([THREE, FOUR]) {
        // The configuration of the new servers does not list all members.
        for new in
            members.into_iter().filter(|pid| !cluster.pids().contains(pid)).collect::<Vec<_>>()
        {
            cluster.add_server(new, &members);
        }
        cluster.reconfigure(stays, members);
        while cluster.members() != members {
            assert!(cluster.now() < seconds(60), "{cluster:?}");
            write(&mut cluster, stays, id..id + 1);
            id += 1;
        }
    }
    cluster.run(seconds(5));
    assert!(cluster.running().eq([4, 5, 6].map(Pid::new)), "removed servers stop: {cluster:?}");
    write(&mut cluster, FOUR, id..id + 1);
    assert_eq!(journal(&cluster, FOUR), (1..=id).collect::<Vec<_>>());
}

#[test]
fn a_leader_whose_disk_hangs_hands_over() {
    let mut cluster = Cluster::new(3, 4, Journal::default);
    write(&mut cluster, ONE, 1..2);
    let leader = cluster.leader().unwrap();
    cluster.server(leader).disk_delay = seconds(3_600);
    let other = cluster.running().find(|pid| *pid != leader).unwrap();
    cluster.propose(other, 2_u64.to_le_bytes().to_vec());
    cluster.run(seconds(4));
    write(&mut cluster, other, 3..4);
    assert_ne!(cluster.leader(), Some(leader));
    assert_eq!(journal(&cluster, other), [1, 2, 3]);
}
