//! Followers that are behind the log in memory, and get their entries from old segments.

use super::*;
use crate::entry::MAX_TERMS;

/// Returns servers that take a snapshot after about 25 commands, and keep about 500 of them on
/// their disks.
pub(super) fn with_history(servers: u32) -> Scenario {
    let settings = Settings { history_bytes: 100_000, ..small_log() };
    Scenario::with(servers, settings, Recorder::default)
}

/// Writes commands in groups, so that the servers take several snapshots.
pub(super) fn write_slowly(cluster: &mut Scenario, server: Pid, ids: std::ops::Range<u64>) {
    for first in ids.clone().step_by(20) {
        let group = first..ids.end.min(first + 20);
        cluster.write(server, group.map(|id| Command::sized(id, 100)));
    }
    cluster.run(millis(500));
}

fn received_snapshots(cluster: &Scenario, server: Pid) -> usize {
    let events = cluster.events(server).iter();
    events.filter(|event| matches!(event, Event::SnapshotReceived(_))).count()
}

/// Returns a cluster in which server 3 is down and missed the commands 10 to 500.
fn with_absent_follower() -> Scenario {
    let mut cluster = with_history(3);
    write_slowly(&mut cluster, ONE, 0..10);
    cluster.kill(THREE);
    write_slowly(&mut cluster, ONE, 10..500);
    assert!(cluster.raft(ONE).unwrap().log().start().index.0 > 400);
    cluster
}

#[test]
fn a_follower_that_has_missed_several_snapshots_gets_only_entries() {
    let mut cluster = with_absent_follower();
    cluster.start(THREE);
    cluster.assert_reads(THREE, 0..500);
    assert_eq!(cluster.network.snapshot_bytes, 0);
}

#[test]
fn a_new_leader_serves_old_entries_after_its_restart() {
    let mut cluster = with_absent_follower();
    cluster.restart(&[ONE, TWO]);
    cluster.write(TWO, [500]);
    cluster.elect(TWO);
    cluster.start(THREE);
    cluster.assert_reads(THREE, 0..501);
    assert_eq!(cluster.network.snapshot_bytes, 0);
}

#[test]
fn lost_packets_with_old_entries_are_sent_again() {
    let mut settings = Settings { history_bytes: 100_000, ..small_log() };
    settings.raft.max_append_bytes = 500;
    settings.raft.max_inflight_bytes = 4_000;
    let mut cluster = Scenario::with(3, settings, Recorder::default);
    cluster.kill(THREE);
    write_slowly(&mut cluster, ONE, 0..500);
    cluster.network.unreliability = 0.2;
    cluster.start(THREE);
    cluster.assert_reads(THREE, 0..500);
    assert_eq!(cluster.network.snapshot_bytes, 0);
}

/// Server 1 appends commands that no other server gets. Its segments keep them after they are
/// overwritten.
#[test]
fn overwritten_entries_in_old_segments_are_never_sent() {
    let mut cluster = with_history(5);
    write_slowly(&mut cluster, ONE, 0..10);
    cluster.kill(FIVE);
    cluster.isolate(ONE);
    cluster.submit_all(ONE, 1_000..1_020);
    cluster.run(millis(100));
    cluster.kill(ONE);
    cluster.repair();
    cluster.write(TWO, [10]);
    cluster.start(ONE);
    write_slowly(&mut cluster, TWO, 11..300);
    cluster.elect(ONE);
    cluster.start(FIVE);
    cluster.assert_reads(FIVE, 0..300);
    assert_eq!(received_snapshots(&cluster, FIVE), 0);
}

#[test]
fn a_former_leader_replaces_its_uncommitted_entries_by_old_ones() {
    let mut cluster = with_history(3);
    write_slowly(&mut cluster, ONE, 0..10);
    cluster.isolate(ONE);
    cluster.submit_all(ONE, 1_000..1_020);
    cluster.run(millis(100));
    cluster.kill(ONE);
    cluster.repair();
    write_slowly(&mut cluster, TWO, 10..300);
    cluster.start(ONE);
    cluster.assert_reads(ONE, 0..300);
    assert_eq!(cluster.network.snapshot_bytes, 0);
}

#[test]
fn a_follower_that_has_missed_more_than_the_history_gets_a_snapshot() {
    let mut cluster = with_history(3);
    cluster.kill(THREE);
    write_slowly(&mut cluster, ONE, 0..2_000);
    assert!(cluster.disk(ONE).used_space() < 150_000, "{} bytes", cluster.disk(ONE).used_space());
    cluster.start(THREE);
    cluster.assert_reads(THREE, 0..2_000);
    assert_eq!(received_snapshots(&cluster, THREE), 1);
}

/// The old segments still hold all entries that the follower needs. But the leader can tell
/// committed entries from overwritten ones only as far back as it remembers their terms.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_follower_that_has_missed_more_terms_than_the_leader_remembers_gets_a_snapshot() {
    for (leader_changes, snapshots) in [(MAX_TERMS - 10, 0), (MAX_TERMS + 10, 1)] {
        let settings = Settings { history_bytes: 10_000_000, ..small_log() };
        let mut cluster = Scenario::with(3, settings, Recorder::default);
        write_slowly(&mut cluster, ONE, 0..10);
        cluster.kill(THREE);
        for leader in [TWO, ONE].into_iter().cycle().take(leader_changes) {
            cluster.elect(leader);
        }
        write_slowly(&mut cluster, ONE, 10..100);
        cluster.start(THREE);
        cluster.assert_reads(THREE, 0..100);
        assert_eq!(received_snapshots(&cluster, THREE), snapshots);
    }
}

#[test]
fn a_new_member_gets_the_state_instead_of_the_whole_history() {
    let mut cluster = with_history(3);
    write_slowly(&mut cluster, ONE, 0..300);
    cluster.add(&[FOUR], &[ONE, TWO, THREE, FOUR]);
    cluster.change(ONE, &[ONE, TWO, THREE, FOUR]);
    assert_eq!(received_snapshots(&cluster, FOUR), 1);
}

#[test]
fn corruption_in_an_old_segment_costs_only_a_snapshot() {
    let mut cluster = with_absent_follower();
    let member = cluster.id(ONE);
    let name = &cluster.files(ONE, ".log")[2];
    let mut content = cluster.disk(ONE).content(name).unwrap();
    content[100] ^= 1;
    cluster.disk(ONE).put(name, &content);
    cluster.restart(&[ONE]);
    cluster.write(ONE, [500]);
    cluster.elect(ONE);
    cluster.start(THREE);
    cluster.assert_reads(THREE, 0..501);
    assert_eq!(received_snapshots(&cluster, THREE), 1);
    assert_eq!(cluster.id(ONE), member);
}

#[test]
fn old_segments_give_way_before_a_disk_counts_as_low() {
    let mut cluster = with_history(1);
    cluster.disk(ONE).limit_space(Some(cluster.disk(ONE).used_space() + 60_000));
    for first in (0..600).step_by(10) {
        cluster.write(ONE, (first..first + 10).map(|id| Command::sized(id, 100)));
        cluster.run(millis(100));
        assert_eq!(cluster.warnings(ONE), []);
    }
}

#[test]
fn a_full_disk_drops_the_old_segments_first() {
    let mut cluster = with_history(1);
    write_slowly(&mut cluster, ONE, 0..1_000);
    cluster.disk(ONE).limit_space(Some(cluster.disk(ONE).used_space()));
    cluster.run(millis(500));
    write_slowly(&mut cluster, ONE, 1_000..1_100);
    assert_eq!(cluster.warnings(ONE), []);
}

#[test]
fn old_segments_give_way_to_a_snapshot_of_the_leader_under_a_quota() {
    let mut cluster = with_history(3);
    write_slowly(&mut cluster, ONE, 0..600);
    cluster.kill(THREE);
    write_slowly(&mut cluster, ONE, 600..2_000);
    let disk = cluster.disk(THREE);
    disk.limit_space(Some(disk.used_space() + 5_000));
    disk.hide_space();
    cluster.start(THREE);
    cluster.assert_reads(THREE, 0..2_000);
}

#[test]
fn an_unreadable_history_costs_only_a_snapshot() {
    let mut cluster = with_absent_follower();
    let name = &cluster.files(ONE, ".log")[2];
    cluster.disk(ONE).make_unreadable(name, 0);
    cluster.start(THREE);
    cluster.assert_reads(THREE, 0..500);
    assert!(cluster.status(ONE).unwrap().has(Kind::Corruption));
}

#[test]
fn a_slow_snapshot_does_not_cost_the_history() {
    let mut cluster = with_absent_follower();
    for server in [ONE, TWO] {
        cluster.server(server).snapshot_delay = seconds(10);
    }
    cluster.submit_all(ONE, (500..600).map(|id| Command::sized(id, 100)));
    cluster.until(|it| it.status(ONE).unwrap().has(Kind::LogFull));
    cluster.run(seconds(1));
    cluster.start(THREE);
    cluster.until(|it| it.committed(THREE).0 > 500);
    assert_eq!(cluster.network.snapshot_bytes, 0);
}

#[test]
fn a_large_state_has_a_history_of_its_own_size() {
    let large = || Recorder { ids: vec![0; 25_000], ..Recorder::default() };
    let mut cluster = Scenario::with(3, Settings { history_bytes: 1, ..small_log() }, large);
    write_slowly(&mut cluster, ONE, 0..100);
    cluster.kill(THREE);
    write_slowly(&mut cluster, ONE, 100..1_000);
    assert!(cluster.raft(ONE).unwrap().log().start().index.0 > 500);
    cluster.start(THREE);
    cluster.until(|it| it.committed(THREE).0 > 1_000);
    assert_eq!(cluster.network.snapshot_bytes, 0);
}
