//! Snapshots under bad conditions: a slow state machine, a full disk, several at once.

use super::*;
use crate::id::{Index, Term};
use crate::position::LogPosition;

#[test]
fn a_snapshot_is_loaded_before_the_next_one_arrives() {
    let mut cluster = Scenario::with_small_log(3);
    cluster.server(THREE).apply_delay = FOREVER;
    for round in 0..3 {
        cluster.isolate(THREE);
        cluster.write(ONE, 200 * round..200 * (round + 1));
        cluster.repair();
        cluster.run(seconds(1));
    }
    let received =
        cluster.events(THREE).iter().filter(|event| matches!(event, Event::SnapshotReceived(_)));
    assert_eq!(received.count(), 1);
    cluster.server(THREE).apply_delay = seconds(2);
    cluster.restart(&[THREE]);
    cluster.assert_reads(THREE, 0..600);
}

#[test]
fn a_late_snapshot_does_not_hide_a_newer_one() {
    let mut cluster = Scenario::with_small_log(3);
    // Server 3 begins a snapshot of its own, and its state machine is slow.
    cluster.server(THREE).apply_delay = seconds(1);
    cluster.write(ONE, 1..60);
    cluster.run(millis(150));
    cluster.isolate(THREE);
    cluster.write(ONE, 60..200);
    // Before that ends, it gets one from the leader.
    cluster.repair();
    cluster.assert_reads(THREE, 1..200);
    assert!(cluster.status(THREE).unwrap().snapshot.0 > 100);
    cluster.elect(THREE);
    cluster.add(&[FOUR], &[ONE, TWO, THREE, FOUR]);
    cluster.change(ONE, &[ONE, TWO, THREE, FOUR]);
    cluster.assert_reads(FOUR, 1..200);
}

#[test]
fn a_snapshot_makes_room_on_a_full_disk() {
    let settings = Settings { snapshot_after_bytes: 8_000, ..small_log() };
    let mut cluster = Scenario::with(1, settings, Recorder::default);
    cluster.disk(ONE).limit_space(Some(cluster.disk(ONE).used_space() + 4_000));
    // The log fills the disk before the snapshot is written.
    cluster.server(ONE).snapshot_delay = seconds(1);
    for _ in 1..120 {
        cluster.write(ONE, [Command::sized(recorder::FREEING, 50)]);
    }
    assert!(!cluster.raised(ONE, Kind::WriteFailed).is_empty());
}

#[test]
fn a_server_starts_although_its_unfinished_snapshot_fills_the_disk() {
    let mut cluster = Scenario::with_small_log(1);
    cluster.disk(ONE).put(&format!("{}-7.new", cluster.id(ONE)), &vec![1; 100_000]);
    cluster.kill(ONE);
    cluster.disk(ONE).limit_space(Some(cluster.disk(ONE).used_space()));
    cluster.try_start(ONE).unwrap();
    cluster.write(ONE, 1..500);
}

/// Server 1 writes entries that no other server gets, and lacks the space for the next one. Then it
/// gets a snapshot that ends just before that entry, or much earlier.
#[test]
fn a_delayed_write_does_not_continue_the_log_after_a_snapshot() {
    for conflicting in [3, 20] {
        let mut cluster = Scenario::with_small_log(3);
        let member = cluster.id(ONE);
        cluster.cut(ONE, TWO);
        cluster.cut(ONE, THREE);
        cluster.submit_all(THREE, 100..100 + conflicting);
        cluster.run(millis(10));
        cluster.disk(ONE).limit_space(Some(cluster.disk(ONE).used_space() + 1_000));
        cluster.submit(THREE, Command::sized(200, 10_000));
        cluster.run(millis(10));
        cluster.restart(&[THREE]);
        cluster.write(THREE, [Command::sized(1, 5_000)]);
        cluster.run(millis(10));
        cluster.repair();
        cluster.until(|it| it.events(ONE).contains(&Event::SnapshotReceived(LogPosition(7))));
        cluster.isolate(ONE);
        cluster.repair_disk(ONE);
        cluster.run(seconds(2));
        cluster.restart(&[ONE]);
        assert_eq!(cluster.id(ONE), member);
        assert_eq!(cluster.log_size(ONE), 0);
        cluster.repair();
        cluster.write(ONE, [2]);
    }
}

#[test]
fn the_log_is_bounded_without_a_majority() {
    let mut cluster = Scenario::with_small_log(3);
    cluster.kill_all(&[TWO, THREE]);
    cluster.load(&[ONE; 5], seconds(1));
    assert!((5_000..20_000).contains(&cluster.log_size(ONE)), "{} bytes", cluster.log_size(ONE));
}

#[test]
fn snapshots_do_not_let_writes_pile_up_behind_a_hanging_one() {
    let mut cluster = Scenario::with_small_log(3);
    cluster.server(THREE).disk_delay = seconds(20);
    cluster.write(ONE, [0]);
    cluster.server(THREE).disk_delay = DISK_DELAY;
    cluster.run(seconds(2));
    cluster.isolate(THREE);
    cluster.write(ONE, 1..200);
    cluster.repair();
    cluster.until(|it| it.committed(THREE) > Index(100));
    cluster.write(ONE, [200]);
    cluster.run(seconds(1));
    assert_eq!(cluster.problem_kind(THREE), Some(Kind::DiskStalled));
    assert_eq!(cluster.log_size(THREE), 0);
    cluster.assert_reads(THREE, 0..201);
}

#[test]
fn slow_snapshots_on_all_servers_do_not_let_the_leadership_circle() {
    // As in production, the reserve covers the commands in flight.
    let mut settings = Settings {
        snapshot_after_bytes: 20_000,
        trailing_bytes: 5_000,
        reserve_bytes_per_member: 5_000,
        ..small_log()
    };
    settings.raft.max_append_bytes = settings.reserve_bytes_per_member;
    settings.raft.max_inflight_bytes = settings.reserve_bytes_per_member;
    let mut cluster = Scenario::with(3, settings, Recorder::default);
    for server in cluster.pids() {
        cluster.server(server).snapshot_delay = seconds(20);
    }
    cluster.load(&[ONE], seconds(3));
    assert_eq!(cluster.warnings(ONE), [(Kind::SnapshotOverdue, ALL.to_vec())]);
    assert_eq!(cluster.problem(ONE), None);
    cluster.load(&[ONE], seconds(12));
    cluster.assert_status(ONE, "snapshots fail or take too long");
    assert_eq!(cluster.problem(ONE), None);
    // One transfer may be under way at the moment when the servers become short.
    assert!(cluster.term(ONE) <= Term(2));
    assert!(cluster.running().all(|server| cluster.log_size(server) < 100_000));
}

#[test]
fn a_server_reports_no_problem_at_the_moment_when_a_slow_snapshot_makes_room() {
    // The slow server is the leader, or a follower without which nothing commits.
    for (servers, slow) in [(1, ONE), (2, TWO)] {
        let mut cluster = Scenario::with_small_log(servers);
        cluster.server(slow).snapshot_delay = millis(1_500);
        cluster.load(&[slow], millis(500));
        cluster.until(|it| it.status(slow).unwrap().has(Kind::SnapshotOverdue));
        let has_problem = cluster.run_until(seconds(5), |it| it.problem(slow).is_some());
        assert!(!has_problem, "{cluster:#?}");
    }
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_leader_whose_state_machine_hangs_transfers_its_leadership() {
    let mut cluster = Scenario::with_small_log(5);
    for server in [ONE, TWO] {
        cluster.server(server).apply_delay = FOREVER;
    }
    cluster.write(THREE, [1]);
    cluster.run(seconds(2));
    assert_eq!(cluster.problem_kind(ONE), Some(Kind::ApplyStalled));
    cluster.assert_available(&[THREE], seconds(8), seconds(4));
    assert!(cluster.log_size(ONE) < 30_000, "{} bytes", cluster.log_size(ONE));
}

#[test]
fn a_leader_whose_snapshot_hangs_does_not_stop_a_healthy_majority() {
    let mut cluster = Scenario::with_small_log(5);
    cluster.kill_all(&[FOUR, FIVE]);
    cluster.write(THREE, 1..100);
    cluster.run(seconds(40));
    cluster.server(ONE).apply_delay = FOREVER;
    // Enough for the next snapshot, and too few for a full log.
    cluster.write(THREE, 100..165);
    cluster.restart(&[FOUR, FIVE]);
    cluster.run(seconds(10));
    cluster.kill(TWO);
    assert!(cluster.write(THREE, [165]) < seconds(15));
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_leader_that_cannot_send_its_snapshot_transfers_to_a_follower_that_needs_none() {
    for behind in [TWO, THREE] {
        let mut cluster = Scenario::with_small_log(3);
        cluster.elect(ONE);
        cluster.isolate(behind);
        cluster.write(ONE, 0..200);
        cluster.run(seconds(3));
        cluster.server(ONE).disk_delay = FOREVER;
        cluster.repair();
        // The read counts as stalled after a minute.
        cluster.run_until(seconds(70), |cluster| cluster.problem(ONE).is_some());
        // The leader waits 5 s before it hands over.
        cluster.run(seconds(6));
        assert_ne!(cluster.leader(), Some(ONE));
        cluster.assert_reads(behind, 0..200);
    }
}

#[test]
fn a_follower_takes_over_although_uncommitted_entries_fill_its_log() {
    let mut cluster = Scenario::with_small_log(3);
    cluster.elect(ONE);
    cluster.isolate(THREE);
    cluster.write(ONE, 0..200);
    cluster.run(seconds(3));
    cluster.server(ONE).disk_delay = FOREVER;
    cluster.submit_all(TWO, 200..600);
    cluster.repair();
    cluster.run(seconds(20));
    cluster.assert_reads(THREE, 0..600);
}
