//! A backup continues an earlier one with the entries of a server's history.

use std::ops::Range;

use super::catch_up::{with_history, write_slowly};
use super::*;
use crate::backup::forgery::entries;
use crate::backup::{self, BackupError, RestoreOptions, verify};

/// Returns the `Entry::index` of a command.
fn index_of(cluster: &mut Scenario, server: Pid, id: usize) -> u64 {
    cluster.read(server, |recorder| recorder.entries[id].index).unwrap()
}

/// Restores a backup in a new cluster, and checks which commands that has applied.
#[track_caller]
fn assert_restores(backup: &[u8], options: RestoreOptions, ids: Range<u64>) {
    let mut cluster = with_history(3);
    for pid in ALL {
        cluster.wipe(pid);
    }
    cluster.prepare_restore(ONE, backup, options).unwrap().commit().unwrap();
    cluster.restart(&ALL);
    cluster.write(THREE, [ids.end]);
    cluster.assert_reads(THREE, ids.start..ids.end + 1);
}

#[track_caller]
fn oldest_index(result: Result<Vec<u8>, BackupError>) -> u64 {
    match result {
        Err(BackupError::Gap { oldest }) => oldest.0,
        other => panic!("{:?}", other.map(|backup| verify(&backup[..]))),
    }
}

/// The restored log is also ten times as long as these servers let a log grow.
#[test]
fn a_running_and_a_stopped_server_undo_a_command_that_their_snapshots_include() {
    let mut cluster = with_history(3);
    write_slowly(&mut cluster, ONE, 0..50);
    let base = cluster.backup(ONE).unwrap();
    write_slowly(&mut cluster, ONE, 50..300);
    cluster.elect(TWO);
    write_slowly(&mut cluster, TWO, 300..460);
    let mistake = index_of(&mut cluster, ONE, 70);
    let alone = cluster.backup(THREE).unwrap();
    assert!(backup::commands(&alone[..]).unwrap().first_index() > mistake);

    let running = cluster.backup_with_base(THREE, &base).unwrap();
    cluster.kill(THREE);
    let stopped = cluster.backup_with_base(THREE, &base).unwrap();
    for backup in [running, stopped] {
        assert_restores(&backup, RestoreOptions::new().before(mistake), 0..70);
        assert_restores(&backup, RestoreOptions::new(), 0..460);
    }
}

#[test]
fn the_snapshot_of_the_base_may_be_newer_than_that_of_the_server() {
    let mut cluster = Scenario::new(3);
    cluster.write(ONE, 0..10);
    cluster.request_snapshot(ONE).unwrap();
    cluster.run(millis(200));
    let base = cluster.backup(ONE).unwrap();
    assert_eq!(entries(&base), []);
    assert_eq!(entries(&cluster.backup_with_base(TWO, &base).unwrap()), []);

    cluster.write(ONE, 10..20);
    let backup = cluster.backup_with_base(TWO, &base).unwrap();
    assert_restores(&backup, RestoreOptions::new(), 0..20);
}

/// Server 1 appends commands that no other server receives. Both its backup and its segments keep
/// them.
#[test]
fn overwritten_entries_are_taken_neither_from_the_base_nor_from_the_history() {
    let mut cluster = with_history(3);
    write_slowly(&mut cluster, ONE, 0..10);
    let committed_base = cluster.backup(ONE).unwrap();
    cluster.isolate(ONE);
    cluster.submit_all(ONE, 1_000..1_005);
    cluster.run(millis(100));
    cluster.kill(ONE);
    let uncommitted_base = cluster.backup(ONE).unwrap();
    assert_eq!(backup::commands(&uncommitted_base[..]).unwrap().count(), 15);
    cluster.repair();
    cluster.write(TWO, [10]);
    cluster.start(ONE);
    write_slowly(&mut cluster, TWO, 11..300);

    for base in [committed_base, uncommitted_base] {
        let backup = cluster.backup_with_base(ONE, &base).unwrap();
        assert_restores(&backup, RestoreOptions::new(), 0..300);
    }
}

#[test]
fn the_error_about_a_gap_names_the_index_that_a_base_must_reach() {
    let settings = Settings { history_bytes: 20_000, ..small_log() };
    let mut cluster = Scenario::with(1, settings, Recorder::default);
    let mut bases = Vec::new();
    for first in (0..500).step_by(10) {
        write_slowly(&mut cluster, ONE, first..first + 10);
        bases.push(cluster.backup(ONE).unwrap());
    }
    let oldest = oldest_index(cluster.backup_with_base(ONE, &bases[0]));
    let snapshot = verify(&bases[bases.len() - 1][..]).unwrap().snapshot;
    assert!(oldest + 50 < snapshot.0, "the history begins at {oldest}");

    for base in &bases {
        let result = cluster.backup_with_base(ONE, base);
        if verify(&base[..]).unwrap().index.0 < oldest {
            assert_eq!(oldest_index(result), oldest);
        } else {
            result.unwrap();
        }
    }
}

#[test]
fn a_chain_of_backups_reaches_further_back_than_the_history() {
    let settings = Settings { history_bytes: 20_000, ..small_log() };
    let mut cluster = Scenario::with(1, settings, Recorder::default);
    let first_base = cluster.backup(ONE).unwrap();
    let mut latest = first_base.clone();
    for first in (0..500).step_by(50) {
        write_slowly(&mut cluster, ONE, first..first + 50);
        latest = cluster.backup_with_base(ONE, &latest).unwrap();
    }
    oldest_index(cluster.backup_with_base(ONE, &first_base));
    let mistake = index_of(&mut cluster, ONE, 3);
    assert_restores(&latest, RestoreOptions::new().before(mistake), 0..3);
}

#[test]
fn an_installed_snapshot_ends_the_history_of_that_server_only() {
    let mut cluster = with_history(3);
    write_slowly(&mut cluster, ONE, 0..10);
    let base = cluster.backup(THREE).unwrap();
    cluster.kill(THREE);
    write_slowly(&mut cluster, ONE, 10..1_500);
    let later_base = cluster.backup(ONE).unwrap();
    write_slowly(&mut cluster, ONE, 1_500..1_600);
    cluster.start(THREE);
    write_slowly(&mut cluster, ONE, 1_600..1_700);
    let installed = cluster.events(THREE).iter().find_map(|event| match event {
        Event::SnapshotReceived(position) => Some(position.0),
        _ => None,
    });

    assert_eq!(Some(oldest_index(cluster.backup_with_base(THREE, &base))), installed);
    assert_eq!(Some(oldest_index(cluster.backup_with_base(THREE, &later_base))), installed);
    cluster.backup_with_base(ONE, &later_base).unwrap();
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_base_must_end_within_the_terms_that_the_server_remembers() {
    let settings = Settings { history_bytes: u64::MAX, ..small_log() };
    let mut cluster = Scenario::with(3, settings, Recorder::default);
    let first_base = cluster.write_and_back_up();
    for _ in 0..10 {
        cluster.elect(TWO);
        cluster.elect(ONE);
    }
    let later_base = cluster.backup_with_base(ONE, &first_base).unwrap();
    for _ in 0..510 {
        cluster.elect(TWO);
        cluster.elect(ONE);
    }

    let oldest = oldest_index(cluster.backup_with_base(ONE, &first_base));
    assert!(oldest <= verify(&later_base[..]).unwrap().index.0);
    let backup = cluster.backup_with_base(ONE, &later_base).unwrap();
    assert_restores(&backup, RestoreOptions::new(), 0..10);
}

#[test]
fn a_stopped_server_that_lacks_commands_of_the_base_is_refused() {
    let mut cluster = Scenario::new(3);
    cluster.write(ONE, 0..10);
    cluster.kill(THREE);
    cluster.write(ONE, [10]);
    let base = cluster.backup(ONE).unwrap();
    let result = cluster.backup_with_base(THREE, &base);
    assert!(matches!(result, Err(BackupError::BehindBase)), "{result:?}");
}

#[test]
fn a_base_from_before_a_restore_is_refused_although_the_logs_begin_alike() {
    let mut cluster = Scenario::new(1);
    let old_base = cluster.write_and_back_up();
    cluster.rebuild(&file([ONE]), ONE, &old_base);
    // The server has not run, so this base still contains the entries of the old cluster.
    let new_base = cluster.backup(ONE).unwrap();
    cluster.start(ONE);
    cluster.write(ONE, 10..20);

    let result = cluster.backup_with_base(ONE, &old_base);
    assert!(matches!(result, Err(BackupError::OtherCluster)), "{result:?}");
    let backup = cluster.backup_with_base(ONE, &new_base).unwrap();
    assert_restores(&backup, RestoreOptions::new(), 0..20);
}

#[test]
fn a_truncated_base_is_refused() {
    let mut cluster = with_history(1);
    write_slowly(&mut cluster, ONE, 0..50);
    let base = cluster.backup(ONE).unwrap();
    for length in (0..base.len()).step_by(50) {
        let result = cluster.backup_with_base(ONE, &base[..length]);
        assert!(matches!(result, Err(BackupError::Base(_))), "{length} bytes give {result:?}");
    }
}
