//! Machines on disk: checkpoints, transfers, corruption, full disks and backups.

mod space;

use std::cell::Cell;
use std::io;

use bytes::Bytes;
use redb::{ReadableTableMetadata, TableDefinition, WriteTransaction};

use super::*;
use crate::backup::{self, BackupError, CommandOutcome, RestoreOptions, Source, verify};
use crate::data_directory::inspect;
use crate::disk::{DiskMachine, OnDisk};
use crate::encoding::Slice;
use crate::engine::packet::{self, Chunk, ChunkResult};
use crate::id::{LogId, MemberId, SnapshotId};
use crate::machine::{Entry, NoResponse};
use crate::replica::ProposeError;
use crate::request_id::RequestId;
use crate::storage::SimulatedDisk;
use crate::testing::Ticket;
use crate::tests::journal::{Command, Content, DiskJournal, Journal, Record};

type Databases = Cluster<OnDisk<DiskJournal<1>>>;

/// A value that occurs nowhere else in a file.
const BALLAST: u8 = 0xb7;

fn settings() -> Settings {
    Settings { chunk_bytes: 16 << 10, database_reserve_bytes: 200_000, ..small_log() }
}

fn start(servers: u32, settings: Settings) -> Databases {
    let machine = DiskJournal::factory(&Record::default());
    let mut cluster = Cluster::with_settings(servers, 1, settings, machine);
    cluster.run(seconds(1));
    assert_eq!(cluster.leader(), Some(ONE), "{cluster:#?}");
    cluster
}

#[track_caller]
fn append(cluster: &mut Databases, server: Pid, ids: impl IntoIterator<Item = u64>) {
    for id in ids {
        let ticket = cluster.propose(server, Command::Append(id, Bytes::new()));
        assert!(cluster.wait(ticket).is_some(), "{cluster:#?}");
    }
}

fn add_ballast(cluster: &mut Databases, bytes: usize) -> Ticket {
    let ticket = cluster.propose(ONE, Command::AddBallast(vec![BALLAST; bytes].into()));
    cluster.wait(ticket);
    ticket
}

#[track_caller]
fn assert_has(cluster: &mut Databases, server: Pid, count: u64) {
    let ids = cluster.read(server, |tx| Content::from_database(tx).unwrap().ids);
    assert_eq!(ids, Some((0..count).collect()), "{cluster:#?}");
}

fn checkpoint(cluster: &mut Databases, server: Pid) {
    cluster.run(millis(10));
    cluster.request_snapshot(server).unwrap();
    cluster.run(millis(100));
}

fn databases(cluster: &Databases, server: Pid) -> Vec<String> {
    cluster.disk(server).names().into_iter().filter(|name| name.ends_with(".database")).collect()
}

/// Corrupts a page that no command reads.
fn corrupt_ballast(cluster: &Databases, server: Pid) {
    cluster.disk(server).corrupt(&databases(cluster, server)[0], |file| {
        for block in file.chunks_mut(4096).filter(|block| block[500..520] == [BALLAST; 20]) {
            block[510] ^= 1;
        }
    });
}

/// The state machine or the log maintenance stops the server, whichever notices the fence first.
#[track_caller]
fn assert_stopped_for_corruption(cluster: &Databases, server: Pid) {
    let Some(Exit::MachineFailed(cause) | Exit::DiskFailed(cause)) = cluster.exit(server) else {
        panic!("{cluster:#?}");
    };
    assert!(cause.contains("corrupt"), "{cause}");
}

fn member(cluster: &Databases, server: Pid) -> MemberId {
    cluster.raft(server).unwrap().id()
}

fn count_events(cluster: &Databases, server: Pid, select: fn(&Event) -> bool) -> usize {
    cluster.events(server).iter().filter(|event| select(event)).count()
}

fn is_transfer(event: &Event) -> bool {
    matches!(event, Event::SnapshotReceived(_))
}

#[test]
fn each_command_takes_effect_once_however_the_servers_end() {
    let mut cluster = start(3, Settings { history_bytes: 1 << 20, ..settings() });
    let ends: [fn(&mut Databases, Pid); 3] = [Cluster::kill, Cluster::cut_power, Cluster::shutdown];
    for (round, end) in (0..6).zip(ends.iter().cycle()) {
        append(&mut cluster, TWO, round * 25..(round + 1) * 25);
        for pid in ALL {
            end(&mut cluster, pid);
        }
        cluster.run(seconds(2));
        for pid in ALL {
            cluster.start(pid);
        }
        assert_has(&mut cluster, THREE, (round + 1) * 25);
    }
    assert!(cluster.status(THREE).unwrap().snapshot.0 > 0);
    assert_eq!(count_events(&cluster, THREE, is_transfer), 0);
}

#[test]
fn the_servers_take_turns_with_their_checkpoints() {
    let settings =
        Settings { snapshot_after_bytes: 40_000, database_reserve_bytes: 1 << 30, ..settings() };
    let mut cluster = start(3, settings);
    append(&mut cluster, ONE, 0..300);
    let mut checkpoints = Vec::new();
    for pid in ALL {
        for event in cluster.events(pid) {
            if let Event::Snapshot(index) = event {
                checkpoints.push(*index);
            }
        }
    }
    checkpoints.sort_unstable();
    assert!(checkpoints.len() >= 6, "{checkpoints:?}");
    assert!(
        checkpoints.windows(2).all(|pair| pair[1].entries_since(pair[0]) > 4),
        "{checkpoints:?}"
    );
}

#[test]
fn a_checkpoint_keeps_the_request_ids() {
    let mut cluster = start(1, settings());
    let id = RequestId::at(cluster.time(ONE).to_system_time());
    for _ in 0..2 {
        let ticket = cluster.propose_once(ONE, id, Command::Append(0, Bytes::new()));
        assert_eq!(cluster.wait(ticket).unwrap().position, 1);
        checkpoint(&mut cluster, ONE);
        cluster.kill(ONE);
        cluster.start(ONE);
    }
}

#[test]
fn the_tools_recognize_a_retry_whose_first_attempt_is_in_the_checkpoint() {
    let mut cluster = start(1, Settings { database_reserve_bytes: 1 << 30, ..Settings::default() });
    let id = cluster.request_id();
    let attempt = |cluster: &mut Databases| {
        let ticket = cluster.propose_once(ONE, id, Command::Append(0, Bytes::new()));
        cluster.wait(ticket).unwrap();
    };
    attempt(&mut cluster);
    checkpoint(&mut cluster, ONE);
    attempt(&mut cluster);
    append(&mut cluster, ONE, [1]);
    let backup = cluster.backup(ONE).unwrap();

    let listed: Vec<_> = backup::commands(&backup[..]).unwrap().map(Result::unwrap).collect();
    let outcomes: Vec<_> = listed.iter().map(|command| command.outcome).collect();
    assert_eq!(outcomes, [CommandOutcome::Retry, CommandOutcome::Applied]);
    let export = backup::export(&backup[..], &tempfile::tempfile().unwrap()).unwrap();
    assert_eq!(export.missing_commands, 1);
    cluster.wipe(ONE);
    let options = RestoreOptions::new().before(listed[0].index);
    assert_eq!(cluster.prepare_restore(ONE, &backup, options).unwrap().dropped_commands, 1);
}

#[test]
fn an_error_of_apply_names_its_entry_and_blames_the_disk_only_if_that_has_failed() {
    let stop_by = |command, free_bytes| {
        let mut cluster = start(1, settings());
        cluster.expects_machine_failures = true;
        cluster.disk(ONE).limit_space(Some(cluster.disk(ONE).used_space() + free_bytes));
        cluster.propose(ONE, command);
        cluster.run(seconds(1));
        let Some(Exit::MachineFailed(cause)) = cluster.exit(ONE) else { panic!("{cluster:#?}") };
        cause.clone()
    };
    let cause = stop_by(Command::ReturnError, 1_000_000);
    assert!(cause.contains("`apply` has returned an error at entry 3: "), "{cause}");
    assert!(cause.contains("no such customer; the disk works"), "{cause}");

    // This command fits into the log, but not into the database.
    let cause = stop_by(Command::AddBallast(vec![BALLAST; 600_000].into()), 1_000_000);
    assert!(cause.starts_with("the database has failed: no storage space"), "{cause}");
}

/// Each command deletes all tables, including those of the library.
struct DeletesAllTables;

impl DiskMachine for DeletesAllTables {
    type Command = ();
    type Response = ();

    fn apply(tx: &WriteTransaction, (): (), _: &Entry) -> Result<(), redb::Error> {
        for table in tx.list_tables()? {
            tx.delete_table(table)?;
        }
        Ok(())
    }
}

#[test]
fn a_command_that_deletes_all_tables_lets_no_request_through_twice() {
    for deletion_has_id in [false, true] {
        let mut cluster = Cluster::with_settings(1, 1, settings(), OnDisk::<DeletesAllTables>::new);
        cluster.run(seconds(1));
        let id = cluster.request_id();
        let first = cluster.propose_once(ONE, id, ());
        assert_eq!(cluster.wait(first), Some(()));

        cluster.run(millis(10));
        let deletion = if deletion_has_id {
            let deletion_id = cluster.request_id();
            cluster.propose_once(ONE, deletion_id, ())
        } else {
            cluster.propose(ONE, ())
        };
        assert_eq!(cluster.wait(deletion), Some(()));

        let retry = cluster.propose_once(ONE, id, ());
        cluster.wait(retry);
        assert_eq!(cluster.outcome(retry), Some(Err(&NoResponse::Expired)));
        let new_id = cluster.request_id();
        let new = cluster.propose_once(ONE, new_id, ());
        assert_eq!(cluster.wait(new), Some(()));
    }
}

#[test]
fn the_log_in_memory_does_not_grow_with_the_database() {
    let mut cluster = start(1, settings());
    for _ in 0..500 {
        add_ballast(&mut cluster, 1_000);
        assert!(cluster.log_size(ONE) < 10_000);
    }
}

#[test]
fn changed_pages_cause_checkpoints_even_within_a_backlog() {
    let settings = Settings { snapshot_after_bytes: 1 << 30, ..settings() };
    let mut cluster = start(1, settings);
    for _ in 0..50 {
        add_ballast(&mut cluster, 3_000);
    }
    assert!(cluster.status(ONE).unwrap().snapshot.0 > 0);

    // The checkpoint that the engine asks for must wait behind this job.
    cluster.run(seconds(1));
    cluster.server(ONE).apply_delay = seconds(1);
    let before = cluster.committed(ONE).0;
    let ticket = add_ballast(&mut cluster, 400_000);
    assert!(cluster.response(ticket).is_some());
    let durable = inspect(cluster.disk(ONE).durable_copy().start_process()).unwrap().recovered;
    assert!(durable.snapshot.unwrap().last.index.0 > before);
}

/// Responds whether the command is the first of its transaction. redb refuses a savepoint after the first change.
struct NoticesTransactions;

impl DiskMachine for NoticesTransactions {
    type Command = ();
    type Response = bool;

    fn apply(tx: &WriteTransaction, (): (), _: &Entry) -> Result<bool, redb::Error> {
        let is_first = tx.ephemeral_savepoint().is_ok();
        tx.open_table(TableDefinition::<(), ()>::new("table"))?.insert((), ())?;
        Ok(is_first)
    }
}

#[test]
fn a_backlog_is_split_into_several_transactions() {
    let mut cluster = Cluster::new(1, 1, OnDisk::<NoticesTransactions>::new);
    cluster.run(seconds(1));
    // Almost all entries are committed at once.
    cluster.server(ONE).disk_delay = millis(400);
    let mut tickets = Vec::new();
    for _ in 0..30 {
        tickets.extend((0..100).map(|_| cluster.propose(ONE, ())));
        cluster.run(millis(10));
    }
    let are_first: Vec<bool> =
        tickets.iter().map(|ticket| cluster.wait(*ticket).unwrap()).collect();
    let transactions = are_first.chunk_by(|_, is_first| !is_first);
    let largest = transactions.map(<[bool]>::len).max().unwrap();
    assert!((1_000..1_200).contains(&largest), "a transaction had {largest} commands");
}

#[test]
fn a_late_report_of_corruption_makes_the_leader_check_its_database() {
    let mut cluster = start(3, settings());
    cluster.expects_machine_failures = true;
    add_ballast(&mut cluster, 3_000);
    checkpoint(&mut cluster, ONE);
    corrupt_ballast(&cluster, ONE);
    // The leader knows no transfer with this id.
    let snapshot = SnapshotId { last: LogId::default(), size: 1, nonce: Some(1) };
    let chunk = Chunk { snapshot, attempt: 0, offset: 0 };
    cluster.observer = Some(Box::new(move |_, from, packets| {
        for (_, packet) in packets.iter_mut().filter(|_| from == TWO) {
            packet.content = packet::Content::InstallSnapshotResponse(chunk, ChunkResult::Corrupt);
        }
    }));
    cluster.run(seconds(1));
    assert!(cluster.exit(ONE).is_some(), "{cluster:#?}");
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_wiped_server_needs_one_transfer_despite_commands_and_a_restart() {
    // The servers keep old segments up to the size of the database.
    let mut cluster = start(3, Settings { history_bytes: 1, ..settings() });
    for _ in 0..300 {
        add_ballast(&mut cluster, 3_000);
    }
    cluster.network.rate = Some(500_000);
    cluster.wipe(THREE);
    cluster.start(THREE);
    let mut count = 0;
    let mut has_restarted = false;
    while count_events(&cluster, THREE, is_transfer) == 0 {
        append(&mut cluster, ONE, [count]);
        count += 1;
        cluster.run(millis(10));
        if !has_restarted && cluster.disk(THREE).used_space() > 900_000 {
            has_restarted = true;
            cluster.kill(THREE);
            cluster.start(THREE);
        }
        assert!(count < 1_000, "{cluster:#?}");
    }
    assert_has(&mut cluster, THREE, count);
    assert!(has_restarted);
    assert_eq!(count_events(&cluster, THREE, is_transfer), 1);
    let first = cluster.events(THREE).iter().find(|event| is_transfer(event));
    let Some(Event::SnapshotReceived(received)) = first else { unreachable!() };
    assert!(*received < cluster.status(ONE).unwrap().snapshot, "no checkpoint came meanwhile");
    cluster.run(seconds(1));
    assert_eq!(databases(&cluster, THREE).len(), 1);
}

#[test]
fn a_server_finds_a_flipped_bit_in_a_cold_page_and_rejoins() {
    let mut cluster = start(3, settings());
    add_ballast(&mut cluster, 3_000);
    checkpoint(&mut cluster, TWO);
    let before = member(&cluster, TWO);
    corrupt_ballast(&cluster, TWO);
    // Frequent checkpoints must not keep the scrub from its work.
    let mut count = 0;
    while cluster.request_snapshot(TWO).is_some() {
        append(&mut cluster, ONE, [count]);
        count += 1;
        cluster.expects_machine_failures = true;
        cluster.run(seconds(1));
        assert!(count < 20, "{cluster:#?}");
    }
    assert_stopped_for_corruption(&cluster, TWO);
    cluster.start(TWO);
    assert_ne!(member(&cluster, TWO), before);
    assert_has(&mut cluster, TWO, count);
}

#[test]
fn a_leader_does_not_send_a_corrupt_database() {
    let mut cluster = start(3, settings());
    cluster.expects_machine_failures = true;
    add_ballast(&mut cluster, 3_000);
    append(&mut cluster, ONE, 0..200);
    let backup = cluster.backup(ONE).unwrap();
    cluster.rebuild(&file(ALL), ONE, &backup);
    corrupt_ballast(&cluster, ONE);
    for pid in ALL {
        cluster.start(pid);
    }
    // This is before the first step of the scrub.
    cluster.run(seconds(4));
    assert_stopped_for_corruption(&cluster, ONE);
    assert_eq!(count_events(&cluster, TWO, is_transfer), 0);
}

#[test]
fn a_server_with_an_unreadable_page_stops_at_the_first_query_and_rejoins() {
    let mut cluster = start(3, settings());
    append(&mut cluster, ONE, 0..5);
    for _ in 0..5 {
        add_ballast(&mut cluster, 3_000);
    }
    checkpoint(&mut cluster, TWO);
    let before = member(&cluster, TWO);
    cluster.kill(TWO);
    let name = databases(&cluster, TWO).remove(0);
    let content = cluster.disk(TWO).content(&name).unwrap();
    cluster.start(TWO);
    cluster.run(seconds(1));
    for offset in (500..content.len()).step_by(4096).filter(|at| content[*at] == BALLAST) {
        cluster.disk(TWO).make_unreadable(&name, offset);
    }

    let read_ballast = |tx: &redb::ReadTransaction| -> Result<usize, redb::Error> {
        let tables = tx.list_tables()?.map(|table| Ok(tx.open_untyped_table(table)?.stats()?));
        Ok(tables.collect::<Result<Vec<_>, redb::Error>>()?.len())
    };
    assert!(cluster.read(TWO, read_ballast).unwrap().is_err());
    cluster.run(millis(200));
    assert_stopped_for_corruption(&cluster, TWO);

    cluster.start(TWO);
    assert_ne!(member(&cluster, TWO), before);
    assert_has(&mut cluster, TWO, 5);
    cluster.run(seconds(5));
    assert!(cluster.disk(TWO).content(&name).is_none(), "the unreadable file stays");
}

#[test]
fn a_fault_of_all_disks_costs_no_member() {
    let faults: [fn(&SimulatedDisk); 2] = [SimulatedDisk::fail_all_reads, |disk| {
        disk.fail_writeback(&mut fastrand::Rng::with_seed(1));
        disk.evict();
    }];
    for fail in faults {
        let mut cluster = start(3, Settings { database_reserve_bytes: 1 << 20, ..settings() });
        cluster.expects_machine_failures = true;
        append(&mut cluster, ONE, 0..100);
        // These pages exceed the cache, and so reach the file before their checkpoint.
        cluster.settings.snapshot_after_bytes = 1 << 30;
        for pid in ALL {
            cluster.kill(pid);
            cluster.start(pid);
        }
        assert_has(&mut cluster, ONE, 100);
        for _ in 0..40 {
            add_ballast(&mut cluster, 3_000);
        }
        cluster.run(millis(100));
        let members = ALL.map(|pid| member(&cluster, pid));
        for pid in ALL {
            fail(cluster.disk(pid));
            cluster.request_snapshot(pid);
        }
        cluster.run(seconds(6));
        for pid in ALL {
            assert!(cluster.process(pid).is_none(), "{cluster:#?}");
            cluster.repair_disk(pid);
            cluster.start(pid);
        }
        assert_eq!(ALL.map(|pid| member(&cluster, pid)), members);
        assert_has(&mut cluster, THREE, 100);
    }
}

#[test]
fn a_follower_closes_the_file_of_an_abandoned_transfer() {
    let mut cluster = start(3, settings());
    // One packet begins a transfer to server 2, which then gets the entries from the log.
    let last = cluster.raft(ONE).unwrap().log().last();
    let last = LogId { index: last.index + 5, ..last };
    let snapshot = SnapshotId { last, size: 1 << 20, nonce: Some(1) };
    let first_chunk = Cell::new(Some(Chunk { snapshot, attempt: 0, offset: 0 }));
    cluster.observer = Some(Box::new(move |_, from, packets| {
        for (_, packet) in packets.iter_mut().filter(|(to, _)| from == ONE && *to == TWO) {
            if let Some(chunk) = first_chunk.take() {
                packet.content = packet::Content::InstallSnapshot(chunk, Slice(Bytes::new()));
            }
        }
    }));
    cluster.run(seconds(1));
    let has_file = |it: &Databases| it.disk(TWO).names().iter().any(|it| it.ends_with(".incoming"));
    assert!(has_file(&cluster));

    append(&mut cluster, ONE, 0..10);
    checkpoint(&mut cluster, TWO);
    checkpoint(&mut cluster, TWO);
    assert!(!has_file(&cluster));
    assert!(cluster.disk(TWO).space_of_removed_files() > 0);
    cluster.run(seconds(6));
    assert_eq!(cluster.disk(TWO).space_of_removed_files(), 0);
}

#[test]
fn an_old_or_missing_database_is_corruption() {
    for is_missing in [false, true] {
        let mut cluster = start(3, settings());
        append(&mut cluster, ONE, 0..5);
        checkpoint(&mut cluster, TWO);
        let name = databases(&cluster, TWO).remove(0);
        let old = cluster.disk(TWO).content(&name).unwrap();
        append(&mut cluster, ONE, 5..10);
        checkpoint(&mut cluster, TWO);
        cluster.run(seconds(1));
        let before = member(&cluster, TWO);
        cluster.kill(TWO);
        cluster.disk(TWO).put(&name, &old);
        if is_missing {
            cluster.disk(TWO).remove(&name);
        }
        cluster.start(TWO);
        assert_ne!(member(&cluster, TWO), before);
        assert_has(&mut cluster, TWO, 10);
    }
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn full_disks_refuse_commands_in_time_and_deleted_rows_make_room() {
    let mut cluster = start(3, Settings { reserve_bytes_per_member: 10_000, ..settings() });
    for pid in ALL {
        cluster.disk(pid).limit_space(Some(1_500_000));
    }
    for round in 0..3 {
        let mut accepted = 0;
        let mut refused_in_a_row = 0;
        // A server that is low on disk space trims its database after each checkpoint.
        while refused_in_a_row < 3 {
            let ticket = add_ballast(&mut cluster, 3_000);
            if matches!(cluster.error(ticket), Some(ProposeError::NoSpace)) {
                refused_in_a_row += 1;
                cluster.run(seconds(1));
            } else {
                assert!(cluster.response(ticket).is_some(), "{cluster:#?}");
                accepted += 1;
                refused_in_a_row = 0;
                cluster.run(millis(20));
            }
        }
        assert!(accepted > 150, "only {accepted} commands fit in round {round}");

        let ticket = cluster.propose(ONE, Command::DropBallast);
        assert!(cluster.wait(ticket).is_some(), "{cluster:#?}");
        cluster.run(seconds(5));
        append(&mut cluster, ONE, [round]);
    }
    assert!(ALL.iter().all(|pid| cluster.servers[pid].exits.is_empty()), "{cluster:#?}");
}

#[test]
fn backups_of_a_running_and_of_a_crashed_server_restore_all_commands() {
    let mut cluster = start(3, settings());
    append(&mut cluster, ONE, 0..100);
    let online = cluster.backup(TWO).unwrap();
    cluster.cut_power(TWO);
    let changes = cluster.disk(TWO).changes();
    let offline = cluster.backup(TWO).unwrap();
    assert_eq!(cluster.disk(TWO).changes(), changes);
    for backup in [online, offline] {
        assert!(verify(&backup[..]).unwrap().snapshot.0 > 0);
        assert!(backup.len() < 500_000, "the backup has holes");
        cluster.rebuild(&file(ALL), TWO, &backup);
        for pid in ALL {
            cluster.start(pid);
        }
        assert_has(&mut cluster, THREE, 100);
    }
}

/// Records how many reads a disk had served at each write.
struct ReadCounts {
    disk: SimulatedDisk,
    counts: Vec<u64>,
}

impl io::Write for ReadCounts {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.counts.push(self.disk.reads());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_backup_keeps_sending_while_it_checks_the_database() {
    let mut cluster = start(1, Settings { database_reserve_bytes: 1 << 30, ..Settings::default() });
    for row in 0..=u8::MAX {
        cluster.propose(ONE, Command::RewriteBallast(row));
    }
    append(&mut cluster, ONE, [0]);
    checkpoint(&mut cluster, ONE);
    cluster.kill(ONE);

    let disk = cluster.disk(ONE).clone();
    let source = Source::stopped(disk.start_process()).unwrap();
    let mut output = ReadCounts { disk, counts: Vec::new() };
    source.write(&mut output).unwrap();
    let ReadCounts { disk, mut counts } = output;
    counts.push(disk.reads());
    let all_reads = disk.reads() - counts[0];
    let longest_silence = counts.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
    assert!(longest_silence < all_reads / 8, "{longest_silence} of {all_reads} reads");
}

#[test]
fn the_backup_of_a_corrupt_database_fails() {
    let mut cluster = start(3, settings());
    cluster.expects_machine_failures = true;
    add_ballast(&mut cluster, 3_000);
    checkpoint(&mut cluster, TWO);
    corrupt_ballast(&cluster, TWO);
    assert!(matches!(cluster.backup(TWO), Err(BackupError::Directory(_))));
    cluster.run(seconds(1));
    assert!(cluster.exit(TWO).is_some(), "{cluster:#?}");
}

#[test]
fn each_kind_of_machine_refuses_the_backup_of_the_other() {
    let mut on_disk = start(1, settings());
    let mut in_memory = Cluster::new(1, 1, Journal::<1>::factory(&Record::default()));
    let from_disk = on_disk.backup(ONE).unwrap();
    let from_memory = in_memory.backup(ONE).unwrap();
    on_disk.rebuild(&file([ONE]), ONE, &from_memory);
    in_memory.rebuild(&file([ONE]), ONE, &from_disk);
    for error in [on_disk.try_start(ONE), in_memory.try_start(ONE)].map(Result::unwrap_err) {
        assert!(error.to_string().contains("but this program has"), "{error}");
    }
}
