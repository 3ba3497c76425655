//! Members come and go, also at bad moments.

use std::time::Duration;

use fastrand::Rng;

use super::scenarios::{FOUR, ONE, THREE, TWO, isolate, journal, seconds, write};
use crate::testing::cluster::Cluster;
use crate::testing::explore::NameSeed;
use crate::testing::tests::journal::Journal;

/// The founder fails at different moments, before or after it has told the others of the cluster.
#[test]
pub(crate) fn a_cluster_begins_although_its_founder_fails() {
    for seed in 0..100 {
        let _name = NameSeed(seed);
        let mut cluster = Cluster::new(3, seed, Journal::default);
        cluster.run(Duration::from_micros(20 * seed));
        cluster.cut_power(ONE);
        cluster.start(ONE);
        write(&mut cluster, THREE, 1..2);
        write(&mut cluster, ONE, 2..3);
        cluster.run(seconds(1));
        assert_eq!(journal(&cluster, TWO), [1, 2]);
    }
}

#[test]
pub(crate) fn a_cluster_begins_although_its_founder_fails_during_a_slow_write() {
    let mut cluster = Cluster::new(3, 1, Journal::default);
    cluster.server(ONE).disk_delay = seconds(20);
    // Meanwhile the checksums are due.
    cluster.run(seconds(6));
    cluster.kill(ONE);
    cluster.server(ONE).disk_delay = Duration::from_micros(500);
    cluster.start(ONE);
    write(&mut cluster, TWO, 1..2);
}

#[test]
pub(crate) fn a_cluster_begins_when_all_listed_servers_run() {
    let mut cluster = Cluster::new(3, 1, Journal::default);
    cluster.kill(THREE);
    cluster.run(seconds(3));
    assert_eq!(cluster.leader(), None);
    cluster.start(THREE);
    write(&mut cluster, TWO, 1..2);
}

/// The leader fails while it adds a server, and the next one has never heard of that server.
#[test]
pub(crate) fn a_change_ends_although_leaders_fail() {
    for seed in 0..200 {
        let _name = NameSeed(seed);
        let mut random = Rng::with_seed(seed);
        let mut cluster = Cluster::new(3, seed, Journal::default);
        write(&mut cluster, ONE, 1..2);
        cluster.add_server(FOUR, &[ONE, TWO, FOUR]);
        cluster.run(seconds(1));
        cluster.reconfigure(ONE, [ONE, TWO, FOUR]);
        for _ in 0..random.u8(1..3) {
            cluster.run(Duration::from_micros(random.u64(..4_000)));
            let leader = cluster.leader().unwrap_or(ONE);
            // Only some servers learn of the last step.
            for other in cluster.pids().into_iter().filter(|_| random.bool()) {
                cluster.cut(leader, other);
            }
            cluster.run(Duration::from_micros(random.u64(..2_000)));
            cluster.kill(leader);
            cluster.run(Duration::from_millis(random.u64(..5_000)));
            cluster.repair();
            cluster.start(leader);
        }
        let end = cluster.now() + seconds(20);
        while cluster.members() != [ONE, TWO, FOUR] {
            assert!(cluster.now() < end, "the change does not end: {cluster:?}");
            cluster.run(Duration::from_millis(100));
        }
        write(&mut cluster, FOUR, 2..3);
    }
}

#[test]
pub(crate) fn a_removed_server_returns_with_an_empty_disk() {
    let mut cluster = Cluster::new(3, 1, Journal::default);
    write(&mut cluster, THREE, 1..6);
    cluster.reconfigure(ONE, [ONE, TWO]);
    cluster.run(seconds(5));
    assert!(cluster.running().eq([ONE, TWO]));
    cluster.add_server(THREE, &[ONE, TWO, THREE]);
    cluster.reconfigure(ONE, [ONE, TWO, THREE]);
    // These commands have the same numbers as those of the former server 3.
    write(&mut cluster, THREE, 6..20);
    assert_eq!(journal(&cluster, THREE), (1..20).collect::<Vec<_>>());
}

#[test]
pub(crate) fn a_server_that_is_behind_excludes_nobody() {
    for seed in 0..10 {
        let _name = NameSeed(seed);
        let mut cluster = Cluster::new(4, seed, Journal::default);
        write(&mut cluster, ONE, 1..2);
        cluster.kill(FOUR);
        cluster.reconfigure(ONE, [ONE, TWO, FOUR]);
        cluster.run(seconds(5));
        cluster.add_server(THREE, &[ONE, TWO, THREE, FOUR]);
        cluster.reconfigure(ONE, [ONE, TWO, THREE, FOUR]);
        cluster.run(seconds(2));
        isolate(&mut cluster, FOUR);
        cluster.start(FOUR);
        // Server 4 only knows the former disk of server 3, and asks it for the leader after 2 s.
        cluster.run(Duration::from_millis(1_950 + 10 * seed));
        cluster.repair();
        cluster.run(seconds(2));
        assert_eq!(cluster.running().count(), 4, "{cluster:?}");
    }
}

#[test]
pub(crate) fn a_removed_server_stops_although_it_does_not_know_the_leader() {
    let mut cluster = Cluster::new(3, 1, Journal::default);
    write(&mut cluster, ONE, 1..2);
    isolate(&mut cluster, THREE);
    cluster.add_server(FOUR, &[ONE, TWO, FOUR]);
    cluster.reconfigure(ONE, [ONE, TWO, FOUR]);
    cluster.run(seconds(5));
    cluster.transfer_leadership(ONE, Some(FOUR));
    cluster.run(seconds(1));
    assert_eq!(cluster.leader(), Some(FOUR));
    cluster.repair();
    cluster.run(seconds(5));
    assert!(cluster.running().eq([ONE, TWO, FOUR]), "{cluster:?}");
}

#[test]
pub(crate) fn a_removed_server_returns_with_its_disk() {
    let mut cluster = Cluster::new(3, 1, Journal::default);
    write(&mut cluster, THREE, 1..6);
    cluster.reconfigure(ONE, [ONE, TWO]);
    cluster.run(seconds(5));
    assert!(cluster.running().eq([ONE, TWO]));
    cluster.reconfigure(ONE, [ONE, TWO, THREE]);
    cluster.run(seconds(1));
    cluster.start(THREE);
    write(&mut cluster, THREE, 6..20);
    assert_eq!(cluster.members(), [ONE, TWO, THREE]);
}

/// A short log can stand for a large state.
#[test]
fn a_new_server_gets_no_vote_before_it_has_written_the_log() {
    let mut cluster = Cluster::new(1, 1, Journal::default);
    write(&mut cluster, ONE, 1..2);
    cluster.add_server(TWO, &[ONE, TWO]);
    cluster.server(TWO).disk_delay = seconds(3_600);
    cluster.reconfigure(ONE, [ONE, TWO]);
    cluster.run(seconds(2));
    write(&mut cluster, ONE, 2..3);
    assert_eq!(cluster.status(ONE).unwrap().adding, [TWO]);
}
