//! The time of the log is ahead of the clocks: the warning, the restore, and the fencing tokens
//! after it.

use std::time::SystemTime;

use super::*;
use crate::backup::{BackupError, RestoreTime};
use crate::machine::Entry;
use crate::testing::server::EPOCH;

const HOUR: Duration = Duration::from_secs(3_600);

/// Returns a cluster whose clocks were ahead for a second. They are correct from then on.
fn after_wrong_clocks(servers: u32, ahead: Duration) -> Scenario {
    let mut cluster = Scenario::new(servers);
    for offset in [EPOCH + ahead, EPOCH] {
        for server in cluster.servers.values_mut() {
            server.clock_offset = offset;
        }
        cluster.run(seconds(1));
        cluster.write(ONE, [0]);
    }
    cluster
}

/// Restores a backup, and proposes some commands. Returns the entry of the last one.
fn restore(cluster: &mut Scenario, backup: &[u8], time: RestoreTime, commands: u64) -> Entry {
    for pid in ALL {
        cluster.wipe(pid);
    }
    cluster.restore_with(ONE, backup, time).unwrap();
    cluster.restart(&ALL);
    cluster.write(ONE, 0..commands);
    cluster.read(ONE, |recorder| recorder.entries.last().unwrap().clone()).unwrap()
}

#[track_caller]
fn assert_ahead(cluster: &Scenario, server: Pid, seconds: u64) {
    assert!(cluster.status(server).unwrap().has(Kind::TimeAhead));
    cluster.assert_status(server, &format!("the time of the log is {seconds} s ahead"));
}

#[test]
fn the_status_warns_while_the_time_is_over_five_seconds_ahead_of_a_quorum() {
    assert_eq!(after_wrong_clocks(3, seconds(3)).warnings(ONE), []);
    let slightly_ahead = after_wrong_clocks(3, seconds(10));
    assert_ahead(&slightly_ahead, ONE, 10);
    let mut cluster = after_wrong_clocks(3, HOUR);
    for server in ALL {
        assert_ahead(&cluster, server, 3_600);
        assert_eq!(cluster.problem(server), None);
    }
    for (server, count) in [(ONE, 1), (TWO, 0)] {
        cluster.server(server).clock_offset += HOUR;
        cluster.run(seconds(1));
        assert_eq!(cluster.warnings(ONE).len(), count);
    }
}

#[test]
fn the_warning_does_not_come_and_go_with_five_servers() {
    let mut cluster = after_wrong_clocks(5, HOUR);
    for _ in 0..50 {
        cluster.write(ONE, [0]);
        cluster.run(millis(300));
        assert_ahead(&cluster, ONE, 3_600);
        assert_eq!(cluster.warnings(TWO), []);
    }
}

#[test]
fn a_backup_is_refused_if_it_is_over_a_minute_in_the_future() {
    for (ahead, is_refused) in [(seconds(55), false), (seconds(65), true)] {
        let mut cluster = after_wrong_clocks(3, ahead);
        let backup = cluster.backup(ONE).unwrap();
        cluster.wipe(ONE);
        let result = cluster.restore(ONE, &backup);
        assert_eq!(matches!(result, Err(BackupError::InTheFuture(_))), is_refused);
        assert_eq!(cluster.disk(ONE).names().is_empty(), is_refused);
    }
}

#[test]
fn the_time_continues_at_the_wall_clock_or_at_the_backup() {
    for (time, ahead) in [(RestoreTime::Reset, Duration::ZERO), (RestoreTime::Keep, HOUR)] {
        let mut cluster = after_wrong_clocks(3, HOUR);
        let backup = cluster.backup(ONE).unwrap();
        let entry = restore(&mut cluster, &backup, time, 1);
        let since_epoch = entry.time.duration_since(SystemTime::UNIX_EPOCH).unwrap();
        assert!(since_epoch.abs_diff(EPOCH + cluster.now() + ahead) < seconds(1));
        // The servers compare checksums of ten seconds each.
        for id in 0..5 {
            cluster.run(seconds(5));
            cluster.write(TWO, [id]);
        }
        assert_eq!(cluster.warnings(ONE).is_empty(), ahead.is_zero());
        assert!(!cluster.status(ONE).unwrap().has(Kind::Diverged));
    }
}

#[test]
fn a_backup_in_which_the_time_goes_back_is_valid() {
    let mut cluster = after_wrong_clocks(3, HOUR);
    let backup = cluster.backup(ONE).unwrap();
    cluster.wipe(ONE);
    cluster.restore_with(ONE, &backup, RestoreTime::Reset).unwrap();
    let with_reset = cluster.backup(ONE).unwrap();
    restore(&mut cluster, &with_reset, RestoreTime::Check, 1);
}

#[test]
fn tokens_grow_if_a_backup_follows_itself_or_a_later_one() {
    for time in [RestoreTime::Reset, RestoreTime::Keep] {
        let mut cluster = after_wrong_clocks(3, HOUR);
        let earlier = cluster.backup(ONE).unwrap();
        cluster.run(seconds(60));
        cluster.write(ONE, [1]);
        let later = cluster.backup(ONE).unwrap();
        let first = restore(&mut cluster, &later, time, 100).index;
        let second = restore(&mut cluster, &later, time, 1).index;
        let third = restore(&mut cluster, &earlier, time, 1).index;
        assert!(first < second && second < third, "{first}, {second}, {third}");
    }
}

#[test]
fn a_restoring_machine_with_a_clock_ahead_causes_the_warning_and_tokens_stay_above_the_backup() {
    let mut cluster = Scenario::new(3);
    let backup = cluster.backup(ONE).unwrap();
    cluster.server(ONE).clock_offset += HOUR;
    let first = restore(&mut cluster, &backup, RestoreTime::Check, 1).index;
    cluster.run(seconds(2));
    assert_ahead(&cluster, ONE, 3_600);
    let backup = cluster.backup(ONE).unwrap();
    cluster.server(ONE).clock_offset = EPOCH;
    assert!(restore(&mut cluster, &backup, RestoreTime::Reset, 1).index > first);
}
