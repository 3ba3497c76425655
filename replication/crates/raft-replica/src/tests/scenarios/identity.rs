//! A server becomes a new member if, and only if, it may have lost data.

use super::*;
use crate::id::Index;

#[test]
fn a_wiped_server_rejoins_by_itself() {
    for (wiped, other) in [(ONE, TWO), (THREE, ONE)] {
        let mut cluster = Scenario::with_small_log(3);
        cluster.write(wiped, 1..100);
        cluster.wipe(wiped);
        cluster.start(wiped);
        assert!(cluster.write(wiped, [100]) < seconds(6));
        cluster.wait_for_promotion(wiped);
        cluster.kill(other);
        cluster.assert_reads(wiped, 1..101);
    }
}

#[test]
fn a_wiped_server_waits_while_the_other_voters_are_no_majority() {
    let mut cluster = Scenario::new(3);
    cluster.kill(TWO);
    cluster.wipe(THREE);
    cluster.start(THREE);
    cluster.assert_unavailable(THREE, 1);
    cluster.assert_status(
        THREE,
        "cannot join: the cluster has no leader; a majority of its voters must run",
    );
    cluster.start(TWO);
    cluster.wait_for_promotion(THREE);
}

#[test]
fn a_removed_server_stops_and_returns_as_a_new_member_once_it_is_listed() {
    let mut cluster = Scenario::new(3);
    let former = cluster.id(THREE);
    cluster.write(THREE, 1..6);
    cluster.change(ONE, &[ONE, TWO]);
    assert_eq!(cluster.exit(THREE), Some(&REMOVED));
    cluster.start(THREE);
    assert_ne!(cluster.id(THREE), former);
    // The commands reuse the sequence numbers of the former member.
    cluster.assert_unavailable(THREE, 6);
    cluster
        .assert_status(THREE, "the cluster does not list this server; add it with `reconfigure`");
    cluster.change(ONE, &[ONE, TWO, THREE]);
    cluster.write(THREE, 7..20);
    cluster.assert_reads(THREE, 1..20);
}

#[test]
fn a_removal_that_is_never_committed_stops_no_server() {
    let mut cluster = Scenario::new(3);
    cluster.server(TWO).disk_delay = millis(50);
    cluster.server(THREE).disk_delay = millis(50);
    cluster.reconfigure(ONE, [TWO, THREE]);
    cluster.until(|it| !it.raft(ONE).unwrap().log().membership().removed.is_empty());
    cluster.kill_all(&[TWO, THREE]);
    cluster.run(seconds(5));
    assert_eq!(cluster.exit(ONE), None);
    cluster.start(TWO);
    cluster.run(seconds(5));
    assert_eq!(cluster.exit(ONE), None);
    cluster.start(THREE);
    cluster.until(|it| it.exit(ONE) == Some(&REMOVED));
}

/// Server 5 knows only the former member at pid 4.
#[test]
fn a_server_that_is_behind_follows_a_leader_that_it_does_not_know() {
    let mut cluster = Scenario::new(5);
    cluster.kill(FIVE);
    cluster.wipe(FOUR);
    cluster.start(FOUR);
    cluster.wait_for_promotion(FOUR);
    cluster.elect(FOUR);
    cluster.start(FIVE);
    cluster.write(FIVE, [1]);
}

#[test]
fn a_server_that_is_behind_evicts_no_member_that_it_does_not_know() {
    let mut cluster = Scenario::new(5);
    cluster.kill(FIVE);
    cluster.wipe(FOUR);
    cluster.start(FOUR);
    cluster.wait_for_promotion(FOUR);
    cluster.separate(&[FOUR, FIVE], &[ONE, TWO, THREE]);
    cluster.start(FIVE);
    cluster.run(seconds(5));
    cluster.repair();
    cluster.write(FOUR, [1]);
    cluster.write(FIVE, [2]);
}

/// Returns a cluster whose log takes many messages.
fn with_long_log(servers: u32, absent: &[Pid]) -> Scenario {
    let mut settings = Settings::default();
    settings.raft.max_append_bytes = 500;
    settings.raft.max_inflight_bytes = 1_000;
    let mut cluster = Scenario::with(servers, settings, Recorder::default);
    cluster.kill_all(absent);
    cluster.write(ONE, 1..100);
    cluster
}

/// Adds a former pid with an empty disk. Returns while the only membership in its log is the one
/// that lists its former self.
fn reuse_pid(cluster: &mut Scenario, pid: Pid, at: Pid) {
    let all = cluster.pids();
    cluster.write(at, [100]);
    cluster.install(pid, file(all.clone()));
    cluster.start(pid);
    cluster.reconfigure(at, all);
    cluster.until(|it| it.committed(pid) > Index(0));
    assert_eq!(cluster.raft(pid).unwrap().log().membership_index(), Index(1));
}

#[test]
fn a_reused_pid_does_not_elect_itself_by_an_old_membership() {
    let mut cluster = with_long_log(1, &[]);
    cluster.add(&[TWO, THREE], &[ONE, TWO, THREE]);
    cluster.change(ONE, &[ONE, TWO, THREE]);
    cluster.change(TWO, &[TWO, THREE]);
    reuse_pid(&mut cluster, ONE, TWO);
    cluster.isolate(ONE);
    cluster.assert_unavailable(ONE, 101);
    cluster.repair();
    cluster.write(ONE, [102]);
    cluster.assert_reads(ONE, 1..103);
}

#[test]
fn a_reused_pid_does_not_vote_for_its_former_member() {
    let mut cluster = with_long_log(3, &[TWO]);
    cluster.add(&[FOUR, FIVE], &[ONE, TWO, FOUR, FIVE]);
    cluster.change(ONE, &[ONE, TWO, FOUR, FIVE]);
    reuse_pid(&mut cluster, THREE, ONE);
    cluster.separate(&[TWO, THREE], &[ONE, FOUR, FIVE]);
    cluster.start(TWO);
    cluster.assert_unavailable(TWO, 101);
    cluster.assert_reads(ONE, 1..101);
}

/// The server briefly ran without its volume. The packets of that process arrive again much later.
#[test]
fn late_join_requests_do_not_evict_a_member() {
    let mut cluster = Scenario::new(3);
    let member = cluster.id(THREE);
    let disk = cluster.disk(THREE).copy();
    cluster.wipe(THREE);
    cluster.start(THREE);
    let requests = cluster.capture(THREE, ONE, millis(400));
    cluster.replace_disk(THREE, disk);
    cluster.start(THREE);
    cluster.write(THREE, [1]);
    cluster.isolate(THREE);
    for request in requests.iter().cycle().take(100) {
        cluster.inject(THREE, ONE, request.clone());
        cluster.run(millis(100));
    }
    cluster.repair();
    cluster.write(THREE, [2]);
    assert_eq!(cluster.id(THREE), member);
}

#[test]
fn a_follower_on_an_old_disk_answers_nothing_and_rejoins() {
    for restarts in 0..3 {
        let mut cluster = Scenario::new(3);
        let old = cluster.disk(THREE).copy();
        for _ in 0..restarts {
            cluster.restart(&[THREE]);
        }
        cluster.write(THREE, 1..21);
        cluster.run(millis(10));
        cluster.replace_disk(THREE, old);
        cluster.start(THREE);
        cluster.assert_unavailable(THREE, 99);
        assert_eq!(cluster.exit(THREE), Some(&Exit::Stopped(Stop::Evicted(Eviction::LostEntries))));
        assert_eq!(cluster.members(), [ONE, TWO]);
        cluster.start(THREE);
        cluster.write(THREE, [21]);
        cluster.assert_reads(THREE, 1..22);
    }
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn late_packets_and_power_cuts_do_not_make_a_follower_look_rolled_back() {
    for_seeds(10, |seed| {
        let mut cluster = Scenario::with_seed(3, seed);
        cluster.network.unreliability = 0.2;
        cluster.server(THREE).disk_delay = millis(20);
        for _ in 0..8 {
            cluster.load(&[ONE], millis(300));
            cluster.cut_power(THREE);
            cluster.start(THREE);
        }
        cluster.run(seconds(3));
        cluster.write(THREE, [1]);
        assert_eq!(cluster.raft(THREE).unwrap().log().membership_index(), Index(1));
    });
}
