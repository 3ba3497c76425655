//! A restore drops the end of a backup, or its whole state.

use std::time::SystemTime;

use super::*;
use crate::RequestId;
use crate::backup::CommandOutcome::{Applied, Refused, Retry};
use crate::backup::{self, BackupError, LoggedCommand, RestoreOptions, RestoreTime, verify};
use crate::engine::tests::keyed;
use crate::machine::{Entry, NoResponse};
use crate::testing::server::EPOCH;

const HOUR: Duration = Duration::from_secs(3_600);

fn commands(backup: &[u8]) -> Vec<LoggedCommand> {
    backup::commands(backup).unwrap().map(Result::unwrap).collect()
}

fn last_entry(cluster: &mut Scenario) -> Entry {
    cluster.read(ONE, |recorder| recorder.entries.last().unwrap().clone()).unwrap()
}

fn take_snapshot(cluster: &mut Scenario) {
    cluster.request_snapshot(ONE).unwrap();
    cluster.run(millis(200));
}

/// Wipes all servers, and restores a backup on server 1. Returns how many commands that drops.
fn restore(
    cluster: &mut Scenario,
    backup: &[u8],
    options: RestoreOptions,
) -> Result<u64, BackupError> {
    for pid in cluster.pids() {
        cluster.wipe(pid);
    }
    let prepared = cluster.prepare_restore(ONE, backup, options)?;
    let dropped = prepared.commands.dropped;
    prepared.commit()?;
    Ok(dropped)
}

/// Replaces the cluster by one from its own backup. Returns how many commands that drops.
fn replace(cluster: &mut Scenario, options: RestoreOptions) -> u64 {
    let backup = cluster.backup(ONE).unwrap();
    let dropped = restore(cluster, &backup, options).unwrap();
    let pids = cluster.pids();
    cluster.restart(&pids);
    dropped
}

fn before(index: u64) -> RestoreOptions {
    RestoreOptions::new().before(index)
}

fn attempt(cluster: &mut Scenario, id: RequestId, command: u64) -> Result<(), NoResponse> {
    let last_server = *cluster.pids().last().unwrap();
    let ticket = cluster.propose_once(last_server, id, Command::from(command).encode());
    cluster.wait(ticket);
    cluster.outcome(ticket).unwrap().map(drop).map_err(Clone::clone)
}

/// Applies a command with a new id. Returns the id and the index of the command.
fn write_once(cluster: &mut Scenario, command: u64) -> (RequestId, u64) {
    cluster.run(millis(1));
    let id = cluster.request_id();
    assert_eq!(attempt(cluster, id, command), Ok(()));
    (id, last_entry(cluster).index)
}

#[test]
fn a_cut_within_a_batch_keeps_the_commands_before_it() {
    let mut cluster = Scenario::new(3);
    cluster.write(ONE, 0..10);
    let log = cluster.raft(ONE).unwrap().log();
    let widest = log.entries_from(log.start().index.next()).map(|it| it.payload.width()).max();
    assert_eq!(widest, Some(10), "the commands are not in one batch");
    let old = cluster.read(ONE, |recorder| recorder.entries.clone()).unwrap();

    assert_eq!(replace(&mut cluster, before(old[6].index)), 4);
    cluster.assert_reads(THREE, 0..6);
    cluster.write(THREE, [6]);
    let new = cluster.read(ONE, |recorder| recorder.entries.clone()).unwrap();
    assert_eq!(new[..6], old[..6]);
}

#[test]
fn only_an_entry_after_the_snapshot_can_be_dropped() {
    let mut cluster = Scenario::new(1);
    cluster.write(ONE, 0..3);
    take_snapshot(&mut cluster);
    cluster.write(ONE, 3..5);
    let backup = cluster.backup(ONE).unwrap();
    let info = verify(&backup[..]).unwrap();

    let too_early = restore(&mut cluster, &backup, before(info.snapshot.0));
    assert!(matches!(too_early, Err(BackupError::InSnapshot { .. })), "{too_early:?}");
    assert!(cluster.disk(ONE).names().is_empty());
    let too_late = restore(&mut cluster, &backup, before(info.index.0 + 1));
    assert!(matches!(too_late, Err(BackupError::NoSuchEntry { .. })), "{too_late:?}");
    assert!(cluster.disk(ONE).names().is_empty());

    assert_eq!(restore(&mut cluster, &backup, before(info.snapshot.0 + 1)).unwrap(), 2);
    cluster.start(ONE);
    cluster.assert_reads(ONE, 0..3);
}

#[test]
fn a_dropped_request_expires_and_a_kept_one_keeps_its_response() {
    let mut cluster = Scenario::new(3);
    let older = cluster.request_id();
    let (kept, _) = write_once(&mut cluster, 0);
    let (dropped, index) = write_once(&mut cluster, 1);
    assert_eq!(attempt(&mut cluster, older, 2), Ok(()));

    assert_eq!(replace(&mut cluster, before(index)), 2);
    for _ in 0..2 {
        assert_eq!(attempt(&mut cluster, kept, 0), Ok(()));
        assert_eq!(attempt(&mut cluster, dropped, 1), Err(NoResponse::Expired));
        assert_eq!(attempt(&mut cluster, older, 2), Err(NoResponse::Expired));
        cluster.restart(&ALL);
    }
    write_once(&mut cluster, 1);
    cluster.assert_reads(THREE, 0..2);
}

#[test]
fn retries_and_refused_commands_are_marked_and_do_not_count_as_dropped() {
    let mut cluster = Scenario::new(3);
    let (in_snapshot, _) = write_once(&mut cluster, 0);
    take_snapshot(&mut cluster);
    let (mistake, index) = write_once(&mut cluster, 1);
    assert_eq!(attempt(&mut cluster, in_snapshot, 0), Ok(()));
    assert_eq!(attempt(&mut cluster, mistake, 1), Ok(()));
    assert_eq!(attempt(&mut cluster, in_snapshot, 9), Err(NoResponse::Reused));
    let future = RequestId::at(SystemTime::UNIX_EPOCH + EPOCH + HOUR);
    assert_eq!(attempt(&mut cluster, future, 9), Err(NoResponse::WrongClock));
    cluster.write(ONE, [2]);

    let listed = commands(&cluster.backup(ONE).unwrap());
    let outcomes: Vec<_> = listed.iter().map(|command| command.outcome).collect();
    assert_eq!(outcomes, [Applied, Retry, Retry, Refused, Refused, Applied]);
    assert_eq!(replace(&mut cluster, before(index)), 2);
}

#[test]
fn a_retry_is_recognized_although_its_first_attempt_is_in_the_snapshot() {
    let mut cluster = Scenario::new(1);
    let (id, _) = write_once(&mut cluster, 0);
    take_snapshot(&mut cluster);
    assert_eq!(attempt(&mut cluster, id, 0), Ok(()));
    cluster.write(ONE, [1]);

    let listed = commands(&cluster.backup(ONE).unwrap());
    let outcomes: Vec<_> = listed.iter().map(|command| command.outcome).collect();
    assert_eq!(outcomes, [Retry, Applied]);
    assert_eq!(replace(&mut cluster, before(listed[0].index)), 1);
}

#[test]
fn a_dropped_id_from_the_future_does_not_make_new_ids_expire() {
    let mut cluster = Scenario::new(1);
    let (dropped, index) = write_once(&mut cluster, 0);
    let future = RequestId::at(SystemTime::UNIX_EPOCH + EPOCH + HOUR);
    assert_eq!(attempt(&mut cluster, future, 1), Err(NoResponse::WrongClock));

    replace(&mut cluster, before(index));
    assert_eq!(attempt(&mut cluster, dropped, 0), Err(NoResponse::Expired));
    write_once(&mut cluster, 0);
}

/// The time does not go back at the cut, so the table of request ids sees no reset.
#[test]
fn new_ids_work_after_a_reset_that_drops_all_entries_with_a_wrong_time() {
    let mut cluster = Scenario::new(1);
    let (dropped, index) = write_once(&mut cluster, 0);
    cluster.server(ONE).clock_offset = EPOCH + HOUR;
    cluster.run(seconds(1));
    let ahead = RequestId::at(SystemTime::UNIX_EPOCH + EPOCH + HOUR);
    assert_eq!(attempt(&mut cluster, ahead, 1), Ok(()));
    cluster.server(ONE).clock_offset = EPOCH;

    replace(&mut cluster, before(index).time(RestoreTime::Reset));
    assert_eq!(attempt(&mut cluster, dropped, 0), Err(NoResponse::Expired));
    write_once(&mut cluster, 0);
}

#[test]
fn a_cut_before_an_earlier_restore_keeps_its_floor() {
    let mut cluster = Scenario::new(1);
    cluster.write(ONE, [0]);
    let first = last_entry(&mut cluster).index;
    let (dropped, second) = write_once(&mut cluster, 1);
    let backup = cluster.backup(ONE).unwrap();
    restore(&mut cluster, &backup, before(second)).unwrap();
    // The server has not run yet, so its log still contains the entries from before the restore.
    let backup = cluster.backup(ONE).unwrap();

    assert_eq!(restore(&mut cluster, &backup, before(first)).unwrap(), 1);
    cluster.start(ONE);
    assert_eq!(attempt(&mut cluster, dropped, 1), Err(NoResponse::Expired));
}

#[test]
fn index_time_and_term_continue_from_the_true_end_despite_a_clock_in_the_past() {
    let mut cluster = Scenario::new(1);
    cluster.write(ONE, [0]);
    let cut = last_entry(&mut cluster).index;
    cluster.restart(&[ONE]);
    cluster.run(seconds(10));
    cluster.write(ONE, 1..100);
    let end = last_entry(&mut cluster);
    let term = cluster.term(ONE);
    let backup = cluster.backup(ONE).unwrap();

    // Even its nanoseconds since 1970 are below the old indexes.
    let mut cluster = Scenario::starting(1, 2);
    cluster.server(ONE).clock_offset = Duration::ZERO;
    restore(&mut cluster, &backup, before(cut).time(RestoreTime::Keep)).unwrap();
    cluster.start(ONE);
    assert!(cluster.term(ONE) > term);
    cluster.write(ONE, [0]);
    let new = last_entry(&mut cluster);
    assert!(new.index > end.index && new.time >= end.time, "{new:?} follows {end:?}");
}

#[test]
fn a_key_that_was_revoked_after_the_cut_stays_revoked() {
    let mut cluster = Scenario::with_file(&keyed(&["a", "b", "cr"]));
    let (_, index) = write_once(&mut cluster, 0);
    cluster.try_change(ONE, &keyed(&["a", "b", "c"])).unwrap();
    let backup = cluster.backup(ONE).unwrap();
    let with_old_file = restore(&mut cluster, &backup, before(index));
    assert!(matches!(with_old_file, Err(BackupError::KeyRevoked(THREE))), "{with_old_file:?}");

    cluster.install(ONE, keyed(&["a"]));
    restore(&mut cluster, &backup, before(index)).unwrap();
    let rewound = cluster.backup(ONE).unwrap();
    cluster.install(ONE, keyed(&["a", "r"]));
    assert!(matches!(cluster.restore(ONE, &rewound), Err(BackupError::KeyRevoked(TWO))));
}

#[test]
fn the_list_and_a_cut_use_the_index_of_the_entry_also_after_a_restore() {
    let mut cluster = Scenario::new(1);
    cluster.write(ONE, [0]);
    replace(&mut cluster, RestoreOptions::new());
    cluster.run(seconds(1));
    let (id, index) = write_once(&mut cluster, 1);
    let time = last_entry(&mut cluster).time;

    let listed = commands(&cluster.backup(ONE).unwrap()).pop().unwrap();
    assert!(index > u64::from(u32::MAX));
    assert_eq!((listed.index, listed.time, listed.request_id), (index, time, Some(id)));
    assert_eq!(replace(&mut cluster, before(index)), 1);
    cluster.assert_reads(ONE, 0..1);
}

#[test]
fn the_list_has_the_intact_commands_of_a_corrupt_backup_and_then_an_error() {
    let mut cluster = Scenario::new(1);
    for id in 0..3 {
        cluster.write(ONE, [id]);
    }
    let backup = cluster.backup(ONE).unwrap();
    let mut results: Vec<_> = backup::commands(&backup[..backup.len() - 1]).unwrap().collect();
    assert!(matches!(results.pop(), Some(Err(BackupError::Corrupt(_)))));
    let intact: Vec<_> = results.into_iter().map(Result::unwrap).collect();
    assert_eq!(intact[..2], commands(&backup)[..2]);
}

#[test]
fn a_cluster_without_the_state_repeats_neither_an_index_nor_a_request() {
    for has_snapshot in [false, true] {
        let mut cluster = Scenario::new(3);
        let (old_id, old_index) = write_once(&mut cluster, 7);
        if has_snapshot {
            take_snapshot(&mut cluster);
        }
        replace(&mut cluster, RestoreOptions::new().without_state());
        assert_eq!(attempt(&mut cluster, old_id, 7), Err(NoResponse::Expired));
        let (_, new_index) = write_once(&mut cluster, 0);
        assert!(new_index > old_index);
        cluster.assert_reads(THREE, 0..1);
    }
}
