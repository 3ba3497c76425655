//! A backup contains everything that its server can provide, and a restore writes all of it or
//! nothing.

use super::*;
use crate::backup::forgery::forge;
use crate::backup::{BackupError, RestoreTime, Source, verify};
use crate::storage::DiskFault;

/// Returns a wiped serverand its backup, which contains the commands 0 to 4, in a snapshot and in
/// entries.
fn wiped() -> (Scenario, Vec<u8>) {
    let mut cluster = Scenario::new(1);
    cluster.write(ONE, 0..3);
    take_snapshot(&mut cluster);
    cluster.write(ONE, 3..5);
    let backup = cluster.backup(ONE).unwrap();
    let info = verify(&backup[..]).unwrap();
    assert!((1..info.index.0).contains(&info.snapshot.0));
    cluster.wipe(ONE);
    (cluster, backup)
}

fn take_snapshot(cluster: &mut Scenario) {
    let index = cluster.server(ONE).process.as_mut().unwrap().parts.engine.snapshot().unwrap();
    cluster.run(millis(200));
    assert_eq!(cluster.events(ONE).last(), Some(&Event::Snapshot(index.position())));
}

#[track_caller]
fn assert_restores(backup: &[u8], count: u64) {
    let mut cluster = Scenario::starting(1, 2);
    cluster.rebuild(&file([ONE]), ONE, backup);
    cluster.start(ONE);
    cluster.assert_reads(ONE, 0..count);
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_follower_backs_up_every_answered_command_although_its_state_machine_hangs() {
    let mut cluster = Scenario::new(3);
    cluster.server(THREE).apply_delay = FOREVER;
    cluster.isolate(THREE);
    // The engine copies so many entries in several turns.
    for id in 0..20_000 {
        cluster.write(ONE, [id]);
    }
    assert!(matches!(cluster.backup(THREE), Err(BackupError::TimedOut)));
    cluster.repair();
    assert_restores(&cluster.backup(THREE).unwrap(), 20_000);
}

#[test]
fn snapshots_during_a_backup_leave_no_gap() {
    let mut cluster = Scenario::with_small_log(1);
    cluster.write(ONE, 0..10);
    let snapshots = cluster.process(ONE).unwrap().parts.snapshots.store().clone();
    let source = Source::running(ONE, &snapshots, |after| {
        let excerpt = cluster.process(ONE)?.parts.engine.excerpt(after);
        cluster.write(ONE, 10..20);
        take_snapshot(&mut cluster);
        Some(excerpt)
    });
    cluster.write(ONE, 20..300);
    let mut backup = Vec::new();
    source.unwrap().write(&mut backup).unwrap();
    assert_restores(&backup, 20);
}

#[test]
fn a_corrupt_or_missing_snapshot_fails_the_backup_until_the_server_has_replaced_it() {
    let mut cluster = Scenario::new(1);
    cluster.write(ONE, 0..3);
    take_snapshot(&mut cluster);
    let name = cluster.files(ONE, ".snapshot").remove(0);
    cluster.disk(ONE).corrupt(&name, |content| content[20] ^= 1);
    assert!(matches!(cluster.backup(ONE), Err(BackupError::Directory(_))));
    cluster.run(millis(500));
    cluster.disk(ONE).remove(&name);
    assert!(matches!(cluster.backup(ONE), Err(BackupError::Directory(_))));
    cluster.run(millis(500));
    assert_restores(&cluster.backup(ONE).unwrap(), 3);
}

#[test]
fn a_corrupt_directory_gives_its_readable_entries_and_never_an_empty_backup() {
    let mut cluster = Scenario::new(1);
    cluster.write(ONE, 0..3);
    cluster.write(ONE, [Command::sized(3, 100)]);
    cluster.run(seconds(1));
    cluster.kill(ONE);
    let name = cluster.files(ONE, ".log").remove(0);
    cluster.disk(ONE).corrupt(&name, |log| {
        log.truncate(log.windows(100).position(|bytes| bytes == [b' '; 100]).unwrap());
    });
    let backup = cluster.backup(ONE).unwrap();
    assert!(verify(&backup[..]).unwrap().corruption.unwrap().contains(&name));
    assert_restores(&backup, 3);
    cluster.disk(ONE).remove(&name);
    assert!(matches!(cluster.backup(ONE), Err(BackupError::NoData(_))));
}

#[test]
fn each_changed_missing_or_surplus_byte_is_refused_and_leaves_no_file() {
    let (mut cluster, backup) = wiped();
    let flip = |at: usize| [&backup[..at], &[backup[at] ^ 0x40], &backup[at + 1..]].concat();
    let copies = (0..backup.len()).flat_map(|at| [flip(at), backup[..at].to_vec()]);
    for copy in copies.chain([[&backup[..], &[0]].concat()]) {
        for result in [verify(&copy[..]), cluster.restore(ONE, &copy)] {
            assert!(matches!(result, Err(BackupError::Corrupt(_) | BackupError::NotABackup)));
        }
        assert!(cluster.disk(ONE).names().is_empty());
    }
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_forged_backup_is_refused_by_verify_and_restore_alike_or_starts_a_cluster() {
    let (_, with_snapshot) = wiped();
    let mut cluster = Scenario::new(3);
    cluster.write(ONE, 0..5);
    let backups = [with_snapshot, cluster.backup(ONE).unwrap()];
    for_seeds(1_000, |seed| {
        let mut random = fastrand::Rng::with_seed(seed);
        let backup = forge(random.choice(&backups).unwrap(), &mut random);
        let mut cluster = Scenario::starting(2, seed);
        cluster.wipe(ONE);
        let verified = verify(&backup[..]);
        let restored = cluster.restore_with(ONE, &backup, RestoreTime::Keep);
        assert_eq!(verified.is_ok(), restored.is_ok(), "{verified:?} {restored:?}");
        if verified.is_err() {
            return assert!(cluster.disk(ONE).names().is_empty());
        }
        cluster.start(ONE);
        for pid in [ONE, TWO] {
            cluster.server(pid).process.as_mut().unwrap().audit.expect_forgeries();
        }
        cluster.write(TWO, [5]);
        cluster.write(ONE, [6]);
        let entries = cluster.read_local(ONE, |recorder| recorder.entries.clone()).unwrap();
        assert!(entries[entries.len() - 2].index < entries[entries.len() - 1].index);
    });
}

#[test]
fn a_restore_is_all_or_nothing_after_a_fault_at_any_operation() {
    let (mut cluster, backup) = wiped();
    cluster.restore(ONE, &backup).unwrap();
    for change in 0..cluster.disk(ONE).changes() {
        for fault in [DiskFault::Full, DiskFault::Error].into_iter().chain([DiskFault::Crash; 8]) {
            cluster.wipe(ONE);
            cluster.disk(ONE).inject(change, fault);
            assert!(matches!(cluster.restore(ONE, &backup), Err(BackupError::Directory(_))));
            assert!(fault == DiskFault::Crash || cluster.disk(ONE).names().is_empty(), "{change}");
            cluster.cut_power(ONE);
            if cluster.files(ONE, "identity").is_empty() {
                cluster.restore(ONE, &backup).unwrap();
                cluster.cut_power(ONE);
            }
            cluster.start(ONE);
            cluster.assert_reads(ONE, 0..5);
        }
    }
}

#[test]
fn a_restored_directory_that_loses_its_end_is_corrupt() {
    let (mut cluster, backup) = wiped();
    cluster.restore(ONE, &backup).unwrap();
    cluster.disk(ONE).corrupt(&cluster.files(ONE, ".log")[0], |log| log[150..].fill(0));
    assert!(verify(&cluster.backup(ONE).unwrap()[..]).unwrap().corruption.is_some());
}
