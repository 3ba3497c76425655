//! Slow disks and slow links, with the default settings.

use std::time::Duration;

use super::SECOND;
use super::cluster::{Cluster, id};
use super::timed::{STEP, Timed};
use crate::consensus::timer::ElectionTimer;
use crate::consensus::{Body, Raft};

const ZERO: Duration = Duration::ZERO;

/// Returns slow clusters after some seconds of load, during which they must keep their leader.
fn slow_clusters(size: u64) -> impl Iterator<Item = Timed> {
    let cases = [(1_100, 0), (2_000, 0), (0, 600), (1_100, 300), (2_000, 600)];
    (0..40).zip(cases.into_iter().cycle()).map(move |(seed, (sync, round_trip))| {
        println!("seed {seed}: syncs of {sync} ms, round trips of {round_trip} ms");
        let [sync, round_trip] = [sync, round_trip].map(Duration::from_millis);
        let mut timed = Timed::new(size, seed, sync, round_trip);
        // The disks drift apart.
        let mut random = fastrand::Rng::with_seed(seed);
        timed.syncs.values_mut().for_each(|sync| *sync -= *sync * random.u32(..10) / 100);
        keep_leading(&mut timed, 6 * SECOND + STEP * random.u32(..200));
        timed
    })
}

/// Asserts that the leader accepts and commits proposals for some time.
fn keep_leading(timed: &mut Timed, time: Duration) {
    let leader = timed.cluster.leader().unwrap();
    let last = timed.cluster.at(leader).log().last().index;
    assert!(!timed.reaches(time, |cluster| cluster.propose(leader).is_none()));
    assert!(timed.cluster.at(leader).commit() > last);
}

fn has_leader(cluster: &mut Cluster) -> bool {
    cluster.leader().is_some()
}

#[test]
fn a_slow_cluster_replaces_a_killed_leader() {
    for mut timed in slow_clusters(3) {
        timed.kill(1);
        assert!(timed.reaches(10 * SECOND, has_leader));
        keep_leading(&mut timed, 6 * SECOND);
    }
}

#[test]
fn a_slow_cluster_elects_a_leader_after_a_restart() {
    for size in [1, 3] {
        for mut timed in slow_clusters(size) {
            (1..=size).for_each(|number| timed.kill(number));
            (1..=size).for_each(|number| timed.cluster.start(number));
            assert!(timed.reaches(10 * SECOND, has_leader));
            keep_leading(&mut timed, 6 * SECOND);
        }
    }
}

#[test]
fn a_slow_cluster_transfers_leadership() {
    for mut timed in slow_clusters(3) {
        timed.cluster.act(1, |server| server.transfer_leadership(id(2)));
        assert!(timed.reaches(10 * SECOND, |cluster| {
            cluster.propose(1);
            cluster.leader() == Some(2)
        }));
        keep_leading(&mut timed, 6 * SECOND);
    }
}

#[test]
fn a_fast_candidate_wins_with_a_slow_voter() {
    let mut timed = Timed::new(3, 0, ZERO, ZERO);
    timed.syncs.insert(3, 9 * SECOND);
    timed.kill(1);
    timed.cluster.act(2, Raft::campaign_now);
    assert!(timed.reaches(10 * SECOND, has_leader));
    assert_eq!(timed.cluster.at(2).term(), 2);
}

#[test]
fn simultaneous_campaigns_do_not_split_the_vote() {
    for seed in 0..50 {
        let mut timed = Timed::new(3, seed, ZERO, SECOND / 5);
        timed.kill(1);
        assert!(timed.reaches(SECOND * 6 / 10, has_leader), "seed {seed}");
    }
}

#[test]
fn a_hanging_disk_does_not_prevent_an_election() {
    for seed in 0..50 {
        let mut timed = Timed::new(5, seed, ZERO, ZERO);
        timed.syncs.insert(5, 1_000 * SECOND);
        timed.kill(1);
        assert!(timed.reaches(2 * SECOND, has_leader), "seed {seed}");
    }
}

#[test]
fn a_leader_whose_disk_hangs_stays_if_no_quorum_is_ahead() {
    let mut cluster = Cluster::new(3);
    cluster.crash(3);
    cluster.server(1).hangs = true;
    cluster.propose(1);
    cluster.pass(5 * SECOND);
    assert!(cluster.at(1).accepts_proposals());
    assert_eq!(cluster.at(1).disk_stalled_for(), 5 * SECOND);
}

#[test]
fn a_leader_with_the_only_slow_disk_transfers_leadership_under_load() {
    let mut timed = Timed::new(3, 0, ZERO, ZERO);
    keep_leading(&mut timed, SECOND);
    timed.syncs.insert(1, 2 * SECOND);
    keep_leading(&mut timed, SECOND * 8 / 10);
    assert!(timed.reaches(SECOND * 4 / 10, |cluster| {
        cluster.propose(1);
        matches!(cluster.leader(), Some(2 | 3))
    }));
}

#[test]
fn failed_elections_back_off_until_there_is_a_leader() {
    let longest = |timer: &mut ElectionTimer| {
        let draw = |_| {
            timer.reset();
            timer.remaining().as_secs() + 1
        };
        (0..100).map(draw).max().unwrap()
    };
    let mut timer = ElectionTimer::new(SECOND, 0);
    for seconds in [2, 3, 5, 9, 9] {
        timer.handle_new_term();
        assert_eq!(longest(&mut timer), seconds);
    }
    timer.handle_leader();
    assert_eq!(longest(&mut timer), 2);
}

#[test]
fn a_slow_link_carries_each_entry_once() {
    for window in [Duration::MAX, 3 * SECOND] {
        let mut timed = Timed::new(2, 0, ZERO, SECOND / 10);
        (timed.per_entry, timed.window) = (SECOND, window);
        (0..20).for_each(|_| _ = timed.cluster.propose(1));
        assert!(timed.reaches(21 * SECOND, |cluster| cluster.at(1).commit() == 21));
        assert_eq!((timed.carried, timed.cluster.at(1).term()), (20, 1));
    }
}

#[test]
fn one_loss_causes_one_retransmission() {
    let mut timed = Timed::new(2, 0, ZERO, SECOND / 2);
    timed.per_entry = STEP;
    (0..10).for_each(|_| _ = timed.cluster.propose(1));
    timed.cluster.network.remove(0);
    assert!(timed.reaches(SECOND * 3 / 2, |cluster| cluster.at(1).commit() == 11));
    assert_eq!(timed.carried, 9 + 10);
}

#[test]
fn an_unreachable_follower_gets_one_probe_per_heartbeat_interval() {
    let mut cluster = Cluster::new(2);
    cluster.propose(1);
    for _ in 0..5 {
        cluster.network.clear();
        cluster.act(1, |server| server.handle_loss(id(2)));
        cluster.propose(1);
        assert_eq!((cluster.network.len(), cluster.at(1).poll_timeout()), (0, SECOND / 10));
        cluster.act(1, |server| server.tick(SECOND / 10));
        let sent: Vec<_> =
            cluster.network.iter().map(|envelope| envelope.body().unwrap()).collect();
        assert!(matches!(sent[..], [Body::AppendEntries { entries, .. }, _] if entries.is_empty()));
    }
    // The first probe that arrives resumes the replication.
    cluster.settle();
    assert_eq!(cluster.at(1).commit(), 7);
}
