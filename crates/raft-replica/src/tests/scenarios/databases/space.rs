//! How much of its disk a database takes.

use redb::ReadableTable;
use serde::{Deserialize, Serialize};

use super::*;
use crate::backup::forgery::entries;
use crate::backup::{RestoreOptions, commands};
use crate::consensus::Body;
use crate::disk::Checkpoints;
use crate::engine::packet::Content;
use crate::entry::Payload;
use crate::machine::StoredSnapshot;
use crate::status::ConditionKind;
use crate::storage::DiskFault;

/// The commands for this many rows change 1 MiB, which is five times the reserve.
const ROWS: u8 = 64;

/// Returns a cluster with large rows, whose disks have less space than these rows take.
fn crowded(servers: u32, free_bytes: usize) -> Databases {
    let settings = Settings {
        snapshot_after_bytes: 1 << 20,
        history_bytes: 1 << 20,
        reserve_bytes_per_member: 10_000,
        ..settings()
    };
    let mut cluster = start(servers, settings);
    rewrite_rows(&mut cluster, 0);
    for pid in cluster.pids() {
        checkpoint(&mut cluster, pid);
        cluster.disk(pid).limit_space(Some(cluster.disk(pid).used_space() + free_bytes));
    }
    cluster
}

/// Proposes one batch that replaces all rows. Between the rows, it appends as many ids from `first_id` on.
fn propose_rewrites(cluster: &mut Databases, first_id: u64) -> Vec<Ticket> {
    let mut tickets = Vec::new();
    for row in 0..ROWS {
        cluster.propose(ONE, Command::RewriteBallast(row));
        tickets
            .push(cluster.propose(ONE, Command::Append(first_id + u64::from(row), Bytes::new())));
    }
    tickets
}

fn rewrite_rows(cluster: &mut Databases, first_id: u64) {
    for (id, ticket) in (first_id..).zip(propose_rewrites(cluster, first_id)) {
        let response = cluster.wait(ticket).unwrap_or_else(|| panic!("{cluster:#?}"));
        assert_eq!(response.position as u64, id + 1);
    }
}

/// Returns whether the server would continue inside a batch after a power cut.
fn has_checkpoint_inside_batch(cluster: &Databases, server: Pid) -> bool {
    let found = inspect(cluster.disk(server).durable_copy().start_process()).unwrap();
    let snapshot = StoredSnapshot::open(&found.snapshots, found.recovered.snapshot.unwrap());
    let header = snapshot.unwrap().header;
    header.last_applied() > header.last.index
}

#[test]
fn a_batch_may_change_more_than_the_free_space_also_at_a_follower_that_catches_up() {
    let mut cluster = crowded(3, 600_000);
    cluster.kill(THREE);
    rewrite_rows(&mut cluster, 64);
    cluster.try_start(THREE).unwrap();
    assert_has(&mut cluster, THREE, 128);
    assert_eq!(count_events(&cluster, THREE, is_transfer), 0);
}

/// Returns a single server that lost power with a checkpoint inside its last batch.
fn crashed_inside_batch() -> Databases {
    let mut undisturbed = crowded(1, 600_000);
    let before = undisturbed.disk(ONE).changes();
    rewrite_rows(&mut undisturbed, 64);
    let halfway = before.midpoint(undisturbed.disk(ONE).changes());

    let mut cluster = crowded(1, 600_000);
    cluster.expects_machine_failures = true;
    propose_rewrites(&mut cluster, 64);
    cluster.disk(ONE).inject(halfway, DiskFault::Crash);
    cluster.run(millis(100));
    cluster.cut_power(ONE);
    assert!(has_checkpoint_inside_batch(&cluster, ONE));
    cluster
}

#[test]
fn a_server_continues_inside_a_batch_although_its_reserve_is_gone() {
    let mut cluster = crashed_inside_batch();
    cluster.disk(ONE).limit_space(Some(cluster.disk(ONE).used_space() + 120_000));
    cluster.try_start(ONE).unwrap();
    assert_has(&mut cluster, ONE, 128);
}

#[test]
fn a_server_that_starts_on_a_full_disk_returns_its_free_pages_before_it_replays_the_log() {
    let mut cluster = crowded(1, 5_000_000);
    cluster.propose(ONE, Command::DropBallast);
    checkpoint(&mut cluster, ONE);
    add_ballast(&mut cluster, 140_000);
    append(&mut cluster, ONE, [64]);
    cluster.kill(ONE);

    let before = cluster.disk(ONE).used_space();
    cluster.disk(ONE).limit_space(Some(before));
    cluster.try_start(ONE).unwrap();
    assert!(cluster.disk(ONE).used_space() < before - 500_000, "{cluster:#?}");
    assert_has(&mut cluster, ONE, 65);
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn deleted_rows_return_their_space_without_an_operator_if_the_server_warns_about_space() {
    // The first disk is low on space. The second one only lacks the space for a transfer.
    for (free_bytes, wait) in [(270_000, seconds(15)), (1_000_000, seconds(1_250))] {
        let mut cluster = crowded(1, free_bytes);
        // A disk that is low on space first reclaims the pages that were free all along.
        cluster.run(seconds(6));
        let before = cluster.disk(ONE).used_space();
        cluster.disk(ONE).limit_space(Some(before + free_bytes));
        let ticket = cluster.propose(ONE, Command::DropBallast);
        assert!(cluster.wait(ticket).is_some());
        let has_shrunk = |cluster: &Databases| cluster.disk(ONE).used_space() < before - 1_000_000;
        assert!(cluster.run_until(wait, has_shrunk), "{cluster:#?}");
    }
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_mistake_on_a_quiet_server_with_ample_space_stays_in_its_backups_until_a_checkpoint_is_due() {
    let mut cluster = crowded(1, 5_000_000);
    // The second trim finds nothing new, so it stays due.
    cluster.run(2 * FIRST_TRIM);
    let before = cluster.disk(ONE).used_space();
    let ticket = cluster.propose(ONE, Command::DropBallast);
    assert!(cluster.wait(ticket).is_some());
    for wait in [seconds(2), FIRST_TRIM] {
        cluster.run(wait);
        let backup = cluster.backup(ONE).unwrap();
        assert_eq!(commands(&backup[..]).unwrap().count(), 1, "after {wait:?}");
    }

    checkpoint(&mut cluster, ONE);
    cluster.run(seconds(1));
    assert!(cluster.disk(ONE).used_space() < before - 1_000_000, "{cluster:#?}");
}

#[test]
fn a_server_that_is_low_on_space_returns_free_pages_while_it_applies_commands() {
    let mut cluster = crowded(3, 5_000_000);
    // A backup, a transfer or an earlier trim still reads the old checkpoint.
    let snapshots = cluster.process(THREE).unwrap().parts.snapshots.store();
    let checkpoints = Checkpoints::of(snapshots).unwrap();
    let old_view = checkpoints.freeze(checkpoints.latest_checkpoint().unwrap()).unwrap();
    cluster.propose(ONE, Command::DropBallast);
    checkpoint(&mut cluster, THREE);
    let before = cluster.disk(THREE).used_space();
    cluster.disk(THREE).limit_space(Some(before + 290_000));
    // Only the state machine makes progress, so the engine cannot trim.
    cluster.server(THREE).disk_delay = FOREVER;
    for row in 0..ROWS / 5 {
        cluster.propose(ONE, Command::RewriteBallast(row));
    }
    cluster.run(millis(100));
    assert!(cluster.disk(THREE).used_space() < before - 300_000, "{cluster:#?}");
    // The view ended before any write could fail on a full disk.
    let error = old_view.check().unwrap_err();
    assert!(error.to_string().contains("needs its disk space"), "{error}");
    assert!(!BackupError::Directory(error).suggests_corruption());
}

/// The time after which a disk with plenty of free space is done with its first trim.
const FIRST_TRIM: Duration = Duration::from_secs(610);

fn reports_failed_snapshot(cluster: &Databases) -> bool {
    cluster.status(ONE).unwrap().has(ConditionKind::SnapshotFailed)
}

#[test]
fn an_open_read_postpones_a_trim_without_a_warning() {
    let mut cluster = crowded(1, 5_000_000);
    let table = cluster.read(ONE, |tx| {
        let first = tx.list_tables().unwrap().next().unwrap();
        tx.open_untyped_table(first).unwrap()
    });
    cluster.propose(ONE, Command::DropBallast);
    checkpoint(&mut cluster, ONE);
    let before = cluster.disk(ONE).used_space();
    cluster.run(FIRST_TRIM);
    assert!(!reports_failed_snapshot(&cluster));
    assert!(cluster.disk(ONE).used_space() > before - 100_000);

    drop(table);
    append(&mut cluster, ONE, [64]);
    cluster.run(seconds(2));
    assert!(cluster.disk(ONE).used_space() < before - 900_000, "{cluster:#?}");
}

#[test]
fn a_trim_does_not_fail_if_a_transfer_replaces_its_database() {
    let mut cluster = start(3, Settings { history_bytes: 0, ..settings() });
    append(&mut cluster, ONE, 0..10);
    checkpoint(&mut cluster, THREE);
    for other in [ONE, TWO] {
        cluster.cut(other, THREE);
    }
    append(&mut cluster, ONE, 10..100);
    checkpoint(&mut cluster, ONE);
    let store = cluster.process(THREE).unwrap().parts.snapshots.store();
    let finish_trim = store.begin_trim().unwrap();

    cluster.repair();
    assert_has(&mut cluster, THREE, 100);
    assert_eq!(count_events(&cluster, THREE, is_transfer), 1);
    finish_trim().unwrap();
}

#[test]
fn preparing_a_checkpoint_does_not_fail_if_its_database_is_closed() {
    let mut cluster = start(1, settings());
    append(&mut cluster, ONE, 0..10);
    let store = cluster.process(ONE).unwrap().parts.snapshots.store();
    store.close();
    store.prepare().unwrap();
}

/// Each command changes a row of 16 kB. A deletion leaves the rest of that row, just as it usually leaves the rest of a page.
struct LargeRows;

const LARGE_ROWS: TableDefinition<u8, &[u8]> = TableDefinition::new("rows");

#[derive(Serialize, Deserialize)]
enum RowCommand {
    Insert(u8),
    DeleteFrom(u8),
}

impl DiskMachine for LargeRows {
    type Command = RowCommand;
    type Response = ();

    fn apply(tx: &WriteTransaction, command: RowCommand, _: &Entry) -> Result<(), redb::Error> {
        let mut rows = tx.open_table(LARGE_ROWS)?;
        match command {
            RowCommand::Insert(key) => rows.insert(key, &vec![1; 16_000][..])?,
            RowCommand::DeleteFrom(key) => rows.insert(key, &vec![1; 15_000][..])?,
        };
        Ok(())
    }

    fn frees_space(command: &RowCommand) -> bool {
        matches!(command, RowCommand::DeleteFrom(_))
    }
}

fn total_size(rows: &impl ReadableTable<u8, &'static [u8]>) -> Result<usize, redb::Error> {
    rows.iter()?.map(|row| Ok(row?.1.value().len())).sum()
}

#[test]
fn long_reads_end_only_if_deletions_would_otherwise_fill_the_disks() {
    // The deletions copy 1 MB, one after the other or in one batch.
    for (free_bytes, pause) in
        [(420_000, millis(50)), (420_000, millis(0)), (5_000_000, millis(50))]
    {
        let settings = Settings {
            database_reserve_bytes: 400_000,
            reserve_bytes_per_member: 10_000,
            ..settings()
        };
        let mut cluster = Cluster::with_settings(3, 1, settings, OnDisk::<LargeRows>::new);
        for key in 0..ROWS {
            cluster.propose(ONE, RowCommand::Insert(key));
        }
        cluster.run(seconds(2));
        let long_reads = ALL.map(|pid| {
            cluster.disk(pid).limit_space(Some(cluster.disk(pid).used_space() + free_bytes));
            cluster.read(pid, |tx| tx.open_table(LARGE_ROWS).unwrap()).unwrap()
        });

        for key in 0..ROWS {
            cluster.propose(ONE, RowCommand::DeleteFrom(key));
            cluster.run(pause);
        }
        cluster.run(seconds(1));
        for (pid, long_read) in ALL.into_iter().zip(long_reads) {
            if free_bytes < 1_000_000 {
                assert!(total_size(&long_read).is_err());
            } else {
                assert_eq!(total_size(&long_read).unwrap(), usize::from(ROWS) * 16_000);
            }
            assert_eq!(cluster.servers[&pid].exits, []);
        }
        let ticket = cluster.propose(ONE, RowCommand::DeleteFrom(0));
        assert_eq!(cluster.wait(ticket), Some(()), "{cluster:#?}");
        cluster.cut_power(THREE);
        cluster.start(THREE);
        for pid in ALL {
            let size =
                cluster.read(pid, |tx| total_size(&tx.open_table(LARGE_ROWS).unwrap()).unwrap());
            assert_eq!(size, Some(usize::from(ROWS) * 15_000), "{cluster:#?}");
        }
    }
}

#[test]
fn a_file_system_without_holes_causes_a_warning_only_when_space_is_low() {
    let mut cluster = crowded(1, 5_000_000);
    cluster.disk(ONE).refuse_holes();
    cluster.run(FIRST_TRIM);
    assert!(!reports_failed_snapshot(&cluster));

    cluster.disk(ONE).limit_space(Some(cluster.disk(ONE).used_space() + 200_000));
    cluster.propose(ONE, Command::DropBallast);
    assert!(cluster.run_until(seconds(15), reports_failed_snapshot), "{cluster:#?}");
}

/// Returns three servers whose databases fill most of their disks. The third one is down.
fn without_space_for_transfers() -> Databases {
    let settings =
        Settings { history_bytes: 1 << 20, reserve_bytes_per_member: 10_000, ..settings() };
    let mut cluster = start(3, settings);
    rewrite_rows(&mut cluster, 0);
    for pid in ALL {
        checkpoint(&mut cluster, pid);
        cluster.disk(pid).limit_space(Some(cluster.disk(pid).used_space() + 450_000));
    }
    cluster.run(seconds(1));
    let conditions = cluster.status(THREE).unwrap().conditions;
    let kinds: Vec<_> = conditions.iter().map(|condition| condition.kind).collect();
    assert_eq!(kinds, [ConditionKind::NoSpaceForTransfer]);
    cluster.kill(THREE);
    cluster
}

#[test]
fn a_crowded_disk_keeps_enough_history_for_a_short_absence() {
    let mut cluster = without_space_for_transfers();
    let missed_from = cluster.committed(ONE);
    append(&mut cluster, ONE, 64..164);
    cluster.run(seconds(1));
    assert!(cluster.raft(ONE).unwrap().log().start().index > missed_from);

    cluster.try_start(THREE).unwrap();
    assert_has(&mut cluster, THREE, 164);
    assert_eq!(count_events(&cluster, THREE, is_transfer), 0);
}

#[test]
fn a_follower_without_space_for_a_transfer_names_a_cure_that_works() {
    let mut cluster = without_space_for_transfers();
    for id in 64..124 {
        let ticket = cluster.propose(ONE, Command::Append(id, vec![1; 8_000].into()));
        assert!(cluster.wait(ticket).is_some(), "{cluster:#?}");
        cluster.run(millis(100));
    }
    let capacity = cluster.disk(THREE).used_space() + 450_000;
    cluster.disk(THREE).limit_space(Some(capacity));
    cluster.try_start(THREE).unwrap();
    cluster.run(seconds(3));
    let conditions = cluster.status(THREE).unwrap().conditions;
    let failure = conditions.iter().find(|it| it.kind == ConditionKind::TransferFailed);
    assert!(
        failure.is_some_and(|it| it.message.contains("empty data directory")),
        "{conditions:?}"
    );

    let size = cluster.disk(THREE).used_space();
    assert!(size + 20_000 < capacity, "the transfer leaves no space for the server's own database");
    cluster.wipe(THREE);
    cluster.disk(THREE).limit_space(Some(size));
    cluster.try_start(THREE).unwrap();
    assert_has(&mut cluster, THREE, 124);
}

#[test]
fn a_backup_has_the_applied_part_of_a_batch_although_the_log_lacks_it() {
    let mut cluster = crowded(3, 600_000);
    // The follower applies the batch, but neither writes it nor takes the checkpoint after it.
    cluster.server(THREE).disk_delay = FOREVER;
    rewrite_rows(&mut cluster, 64);
    cluster.run(millis(100));
    cluster.kill(THREE);
    assert!(has_checkpoint_inside_batch(&cluster, THREE));
    let found = inspect(cluster.disk(THREE).start_process()).unwrap();
    assert_eq!(found.recovered.entries, []);
    assert_restores_applied_part(&mut cluster, THREE);
}

/// Restores the backup of a stopped server. The result must have exactly the commands that its checkpoint includes.
fn assert_restores_applied_part(cluster: &mut Databases, server: Pid) {
    let found = inspect(cluster.disk(server).start_process()).unwrap();
    let backup = cluster.backup(server).unwrap();
    let included = verify(&backup[..]).unwrap().snapshot;
    let applied_commands = included.0 - found.recovered.snapshot.unwrap().last.index.0;
    cluster.rebuild(&file([ONE]), ONE, &backup);
    cluster.try_start(ONE).unwrap();
    // Every second command of the batch appends an id.
    assert_has(cluster, ONE, 64 + applied_commands / 2);
}

#[test]
fn a_backup_has_the_applied_part_of_a_batch_although_the_log_has_an_overwritten_entry_there() {
    let mut cluster = crowded(3, 600_000);
    cluster.run(seconds(2));
    // Server 1 appends the batch alone. Its successor stores an entry at the same index, and replicates nothing either.
    drop_entries(&mut cluster, |_| true);
    propose_rewrites(&mut cluster, 64);
    cluster.run(millis(10));
    cluster.kill(ONE);
    assert!(cluster.run_until(seconds(60), |cluster| cluster.leader().is_some()));
    let victim = cluster.leader().unwrap();
    cluster.run(millis(100));
    cluster.kill(victim);

    // Server 1 returns, and commits the batch. The successor learns the new term before its disk hangs.
    drop_entries(&mut cluster, move |to| to == victim);
    cluster.try_start(ONE).unwrap();
    assert_has(&mut cluster, ONE, 128);
    cluster.try_start(victim).unwrap();
    cluster.run(seconds(1));
    cluster.server(victim).disk_delay = FOREVER;
    cluster.observer = None;
    cluster.run(seconds(2));
    cluster.kill(victim);
    assert!(has_checkpoint_inside_batch(&cluster, victim));
    let found = inspect(cluster.disk(victim).start_process()).unwrap();
    assert_eq!(found.recovered.entries[0].payload, Payload::Noop);
    assert_restores_applied_part(&mut cluster, victim);
}

/// Drops each `AppendEntries` to the selected servers.
fn drop_entries(cluster: &mut Databases, is_selected: impl Fn(Pid) -> bool + 'static) {
    cluster.observer = Some(Box::new(move |_, _, packets| {
        packets.retain(|(_, packet)| {
            let Content::Raft(message) = &packet.content else { return true };
            !(is_selected(packet.to) && matches!(message.body, Body::AppendEntries { .. }))
        });
    }));
}

#[test]
fn a_shortened_batch_at_the_end_of_a_base_is_read_again() {
    let mut cluster = crowded(3, 600_000);
    let earlier = cluster.backup(ONE).unwrap();
    cluster.server(THREE).disk_delay = FOREVER;
    rewrite_rows(&mut cluster, 64);
    cluster.run(millis(100));
    cluster.kill(THREE);
    checkpoint(&mut cluster, ONE);
    let end = verify(&cluster.backup(ONE).unwrap()[..]).unwrap();
    assert_eq!(end.snapshot, end.index, "the batch must come from the history");

    // The checkpoint of the first base includes the beginning of the batch. That of the second one is older.
    for base in [cluster.backup(THREE), cluster.backup_with_base(THREE, &earlier)] {
        let base = base.unwrap();
        let shortened = entries(&base).pop().unwrap();
        assert!((1..2 * u64::from(ROWS)).contains(&shortened.payload.width()));
        let backup = cluster.backup_with_base(ONE, &base).unwrap();
        let mut restored = start(1, settings());
        restored.rebuild(&file([ONE]), ONE, &backup);
        restored.try_start(ONE).unwrap();
        assert_has(&mut restored, ONE, 128);
    }
}

#[test]
fn the_commands_of_a_backup_begin_where_a_rewind_can_cut() {
    let mut cluster = crashed_inside_batch();
    let backup = cluster.backup(ONE).unwrap();
    let mut listed = commands(&backup[..]).unwrap();
    let first = listed.first_index();
    assert_eq!(listed.next().unwrap().unwrap().index, first);

    cluster.wipe(ONE);
    let rewound = cluster.prepare_restore(ONE, &backup, RestoreOptions::new().before(first - 1));
    assert!(matches!(rewound, Err(BackupError::InSnapshot { .. })), "{rewound:?}");
    cluster.prepare_restore(ONE, &backup, RestoreOptions::new().before(first)).unwrap();
}

#[test]
fn a_backup_after_a_cut_inside_the_batch_of_its_checkpoint_lacks_the_dropped_commands() {
    let mut cluster = crashed_inside_batch();
    let original = cluster.backup(ONE).unwrap();
    let old = verify(&original[..]).unwrap();
    let cut = old.snapshot.0 + 2;
    cluster.wipe(ONE);
    let prepared = cluster.prepare_restore(ONE, &original, RestoreOptions::new().before(cut));
    prepared.unwrap().commit().unwrap();
    let indexes = |backup: &[u8]| -> Vec<u64> {
        commands(backup).unwrap().map(|command| command.unwrap().index).collect()
    };

    let rewound = cluster.backup(ONE).unwrap();
    assert_eq!(indexes(&rewound), [cut - 1]);
    assert_ne!(verify(&rewound[..]).unwrap().cluster_id, old.cluster_id);

    // The checkpoint alone must not bring them back either.
    let disk = cluster.disk(ONE).clone();
    for name in disk.names().iter().filter(|name| name.ends_with(".log")) {
        disk.remove(name);
    }
    assert_eq!(indexes(&cluster.backup(ONE).unwrap()), [0; 0]);
}
