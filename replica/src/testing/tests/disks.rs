//! Disks that are full, hang, fail, or return other bytes than they were given.

use raft_cluster::Pid;

use super::availability::longest_gap;
use super::scenarios::{
    ONE, THREE, TWO, isolate, journal, lose_last_batches, problem, seconds, write,
};
use super::snapshots::cluster;
use crate::status::Problem;
use crate::storage::{Fault, File, Files, SimulatedDisk};
use crate::testing::cluster::Cluster;
use crate::testing::tests::journal::Journal;

/// What a disk does to a file: it changes a byte in the middle, or loses the second half.
const DAMAGES: [fn(&mut Vec<u8>); 2] = [
    |content| {
        let middle = content.len() / 2;
        content[middle] ^= 1;
    },
    |content| content.truncate(content.len() / 2),
];

fn damage_files(cluster: &Cluster<Journal>, server: Pid, ending: &str, damage: fn(&mut Vec<u8>)) {
    let disk = cluster.disk(server);
    let names = disk.names().into_iter().filter(|name| name.ends_with(ending));
    names.for_each(|name| disk.damage(&name, damage));
}

#[test]
fn a_leader_with_a_full_disk_hands_over_and_returns_by_itself() {
    let mut cluster = cluster(3);
    write(&mut cluster, ONE, 1..2);
    cluster.disk(ONE).limit_space(Some(0));
    assert!(longest_gap(&mut cluster, &[TWO], seconds(5)) < seconds(2));
    assert_eq!(problem(&cluster, ONE), Some(Problem::DiskStalled));
    cluster.disk(ONE).limit_space(None);
    cluster.kill(THREE);
    write(&mut cluster, ONE, 2..3);
}

/// Only server 1 can win. Server 2 would vote for server 3, but cannot write that vote.
#[test]
pub(crate) fn a_hanging_disk_does_not_prevent_an_election() {
    let mut cluster = cluster(3);
    write(&mut cluster, ONE, 1..2);
    cluster.run(seconds(1));
    isolate(&mut cluster, ONE);
    cluster.propose(ONE, 2_u64.to_le_bytes().to_vec());
    cluster.server(TWO).disk_delay = seconds(3_600);
    cluster.run(seconds(3));
    cluster.kill(ONE);
    cluster.repair();
    cluster.start(ONE);
    write(&mut cluster, THREE, 3..4);
    assert!(cluster.status(ONE).unwrap().term < 6);
}

#[test]
fn the_status_leads_to_the_disks_that_hang() {
    let mut cluster = cluster(4);
    write(&mut cluster, ONE, 1..2);
    cluster.run(seconds(1));
    for server in [TWO, THREE] {
        cluster.server(server).disk_delay = seconds(60);
    }
    longest_gap(&mut cluster, &[ONE], seconds(2));
    assert_eq!(problem(&cluster, Pid::new(4)), Some(Problem::LeaderStalled(ONE)));
    assert_eq!(problem(&cluster, ONE), Some(Problem::NoMajority(vec![TWO, THREE])));
    assert_eq!(problem(&cluster, TWO), Some(Problem::DiskStalled));
}

#[test]
fn a_leader_whose_sync_fails_stops() {
    let mut cluster = cluster(3);
    write(&mut cluster, ONE, 1..2);
    cluster.run(seconds(1));
    cluster.disk(ONE).inject(cluster.disk(ONE).changes() + 1, Fault::Error);
    assert!(longest_gap(&mut cluster, &[TWO], seconds(3)) < seconds(1));
    assert!(cluster.running().eq([TWO, THREE]));
    let status = cluster.status(cluster.leader().unwrap()).unwrap().to_string();
    assert!(status.ends_with("server 1 has not answered for 2 s"), "{status}");
}

#[test]
fn damaged_files_are_fetched_from_the_leader() {
    for ending in [".log", ".snapshot"] {
        for damage in DAMAGES {
            let mut cluster = cluster(3);
            (1..100).for_each(|id| write(&mut cluster, THREE, id..id + 1));
            cluster.kill(THREE);
            damage_files(&cluster, THREE, ending, damage);
            cluster.start(THREE);
            assert_eq!(problem(&cluster, THREE), Some(Problem::LostEntries));
            cluster.run(seconds(2));
            cluster.kill(ONE);
            write(&mut cluster, THREE, 100..101);
            assert!(journal(&cluster, THREE).into_iter().eq(1..101));
        }
    }
}

#[test]
pub(crate) fn a_leader_replaces_its_damaged_snapshot() {
    for damage in DAMAGES {
        let mut cluster = cluster(3);
        write(&mut cluster, THREE, 1..2);
        cluster.kill(THREE);
        write(&mut cluster, ONE, 2..200);
        cluster.run(seconds(1));
        damage_files(&cluster, ONE, ".snapshot", damage);
        cluster.start(THREE);
        cluster.run(seconds(5));
        assert!(journal(&cluster, THREE).into_iter().eq(1..200));
    }
}

#[test]
fn a_server_of_an_idle_cluster_remembers_that_it_has_recovered() {
    let mut cluster = Cluster::new(3, 1, Journal::default);
    write(&mut cluster, TWO, 1..20);
    cluster.kill(TWO);
    lose_last_batches(cluster.disk(TWO));
    cluster.start(TWO);
    cluster.run(seconds(2));
    cluster.cut_power(ONE);
    cluster.cut_power(TWO);
    cluster.start(TWO);
    write(&mut cluster, TWO, 20..21);
}

#[test]
fn a_server_with_the_disk_of_another_cluster_stops() {
    let [mut cluster, mut other] = [1, 2].map(|seed| Cluster::new(3, seed, Journal::default));
    write(&mut cluster, THREE, 1..2);
    write(&mut other, THREE, 7..9);
    cluster.kill(THREE);
    cluster.server(THREE).disk = other.disk(THREE).clone();
    cluster.start(THREE);
    cluster.run(seconds(2));
    assert!(cluster.running().eq([ONE, TWO]));
    write(&mut cluster, TWO, 2..3);
    assert_eq!(journal(&cluster, TWO), [1, 2]);
}

#[test]
fn a_server_whose_disk_was_set_back_applies_new_commands_or_stops() {
    for (seed, restarts) in (0..8).zip([1, 2].into_iter().cycle()) {
        let mut cluster = Cluster::new(3, seed, Journal::default);
        write(&mut cluster, THREE, 1..2);
        cluster.kill(THREE);
        let copy = SimulatedDisk::new(8 << 10);
        let (from, to) = (cluster.disk(THREE).start_process(), copy.start_process());
        for name in from.list().unwrap() {
            to.replace(&name, &from.open(&name).unwrap().read_all().unwrap()).unwrap();
        }
        for id in 2..2 + restarts {
            cluster.start(THREE);
            write(&mut cluster, THREE, id..id + 1);
            cluster.kill(THREE);
        }
        cluster.server(THREE).disk = copy;
        cluster.start(THREE);
        let ticket = cluster.propose(THREE, 99_u64.to_le_bytes().to_vec());
        cluster.run(seconds(5));
        if cluster.response(ticket).is_some() {
            assert_eq!(journal(&cluster, ONE).last(), Some(&99), "seed {seed}");
        } else {
            assert!(cluster.running().eq([ONE, TWO]), "seed {seed}: {cluster:?}");
        }
    }
}
