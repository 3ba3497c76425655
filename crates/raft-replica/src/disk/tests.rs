//! The real redb on a simulated disk, with power cuts, flipped bits and full disks.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use fastrand::Rng;
use raft_cluster::Pid;
use redb::{ReadableTable, TableDefinition, WriteTransaction};

use super::adapter::Database;
use super::checkpoints::{Checkpoints, FrozenCheckpoint};
use super::file::Checkpoint;
use crate::data_directory::{inspect, open};
use crate::id::{Index, LogId, MachineKind, MemberId, SnapshotId, Term};
use crate::storage::snapshots::{NewStore, SnapshotStore};
use crate::storage::{
    self, DiskFault, OpenError, Outgoing, Owner, SimulatedDisk, SimulatedFiles, SnapshotFiles,
};

mod compaction;
mod copies;
mod corruption;

const ROWS: TableDefinition<u64, &[u8]> = TableDefinition::new("rows");
const KEYS: u64 = 100;

/// A process whose command `n` writes `n` into a row, so the rows show exactly which commands the database contains.
struct Process {
    database: Database,
    checkpoints: Checkpoints<SimulatedFiles>,
    applied: u64,
}

impl Process {
    fn start(disk: &SimulatedDisk) -> io::Result<Self> {
        let owner = Owner { machine: MachineKind::OnDisk, listed_servers: 1, ..owner(1) };
        let opened = open(disk.start_process(), &owner).map_err(io::Error::other)?;
        let checkpoints = Checkpoints::of(&opened.snapshots).unwrap().clone();
        let database = Database::open(checkpoints.open_or_create()?, 32 << 10)?;
        let applied = opened.recovered.snapshot.map_or(0, |id| id.last.index.0);
        Ok(Self { database, checkpoints, applied })
    }

    /// Returns a process whose last command is in a checkpoint.
    fn filled(disk: &SimulatedDisk) -> Self {
        let mut process = Self::start(disk).unwrap();
        for _ in 0..3 {
            process.apply(KEYS).unwrap();
            process.checkpoint().unwrap();
        }
        process
    }

    fn apply(&mut self, count: u64) -> Result<(), redb::Error> {
        let transaction = self.database.begin()?;
        for number in self.applied + 1..=self.applied + count {
            transaction.open_table(ROWS)?.insert(key(number), &value(number)[..])?;
        }
        transaction.commit()?;
        self.applied += count;
        Ok(())
    }

    /// Adds a large row that no audit reads, so that the file must grow now and then.
    fn grow(&self, random: &mut Rng) -> Result<(), redb::Error> {
        let transaction = self.database.begin()?;
        transaction.open_table(ROWS)?.insert(random.u64(KEYS..), &[1; 30_000][..])?;
        Ok(transaction.commit()?)
    }

    /// Adds rows of 2 kB that no audit reads, and takes a checkpoint.
    fn add_ballast(&self, rows: u64) {
        let transaction = self.database.begin().unwrap();
        for key in KEYS..KEYS + rows {
            transaction.open_table(ROWS).unwrap().insert(key, &[1; 2_000][..]).unwrap();
        }
        transaction.commit().unwrap();
        self.checkpoint().unwrap();
    }

    /// Runs a transaction on rows that no audit reads.
    fn change(&self, change: impl FnOnce(&WriteTransaction)) {
        let transaction = self.database.begin().unwrap();
        change(&transaction);
        transaction.commit().unwrap();
    }

    fn checkpoint(&self) -> io::Result<SnapshotId> {
        let last = LogId { term: Term(1), index: Index(self.applied) };
        self.checkpoints.prepare()?;
        self.database.checkpoint(&Checkpoint { last, header: value(self.applied) })
    }

    /// Panics if a read succeeds, and the rows are not those of the applied commands.
    fn audit(&self) -> Result<(), redb::Error> {
        let mut expected: Vec<_> = (1..=self.applied).rev().take(KEYS as usize).collect();
        expected.sort_by_key(|number| key(*number));
        self.database.read(|transaction| {
            let mut found = Vec::new();
            if transaction.list_tables()?.count() > 1 {
                for row in transaction.open_table(ROWS)?.range(..KEYS)? {
                    found.push(row?.1.value().to_vec());
                }
            }
            let is_exact = found.into_iter().eq(expected.into_iter().map(value));
            assert!(is_exact, "the rows are not those of command {}", self.applied);
            Ok(())
        })?
    }

    fn freeze(&self) -> FrozenCheckpoint {
        self.checkpoints.freeze(self.checkpoints.latest_checkpoint().unwrap()).unwrap()
    }

    /// Receives the rest of a checkpoint, up to an offset.
    fn receive(&self, from: &FrozenCheckpoint, end: u64) -> io::Result<()> {
        let mut incoming = self.checkpoints.open_incoming(from.id())?;
        while incoming.received() < end {
            let offset = incoming.received();
            let chunk = from.read_chunk(offset, (end - offset).min(10_000))?;
            incoming.write_chunk(offset, &chunk)?;
        }
        if end == from.id().size {
            incoming.finish()?;
        }
        Ok(())
    }

    /// Runs a whole pass of the scrub.
    fn scrub(&self) -> io::Result<()> {
        while self.checkpoints.scrub()? {}
        Ok(())
    }
}

fn owner(new_member: u64) -> Owner {
    Owner {
        pid: Pid::new(1),
        machine: MachineKind::InMemory,
        cluster_name: Some("test".into()),
        new_member: MemberId(new_member),
        listed_servers: 3,
    }
}

fn key(number: u64) -> u64 {
    number * 37 % KEYS
}

fn value(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(40)
}

fn new_disk() -> SimulatedDisk {
    SimulatedDisk::new(512)
}

fn database_name(disk: &SimulatedDisk) -> String {
    disk.names().into_iter().rfind(|name| name.ends_with(".database")).unwrap()
}

/// Flips a bit in each copy of a recent value.
fn corrupt_a_value(disk: &SimulatedDisk, process: &Process) {
    let value = value(process.applied - 1);
    disk.corrupt(&database_name(disk), |file| {
        for at in 0..file.len() {
            if file[at] == value[0] && file[at..].starts_with(&value) {
                file[at + 100] ^= 1;
            }
        }
    });
}

#[test]
fn a_clean_close_keeps_no_command_after_the_checkpoint() {
    let disk = new_disk();
    let mut process = Process::filled(&disk);
    process.apply(5).unwrap();
    drop(process);
    let process = Process::start(&disk).unwrap();
    assert_eq!(process.applied, 3 * KEYS);
    process.audit().unwrap();
}

#[test]
fn a_power_cut_or_a_disk_error_leaves_a_checkpoint_and_no_corruption() {
    for seed in 0..10 {
        let mut random = Rng::with_seed(seed);
        let disk = new_disk();
        let mut possible = vec![0];
        for _ in 0..15 {
            let fault = random.choice([
                DiskFault::Crash,
                DiskFault::Crash,
                DiskFault::Error,
                DiskFault::Full,
            ]);
            let limit = random.choice([10, 50, 200]).unwrap();
            disk.inject(disk.changes() + random.u64(..limit), fault.unwrap());
            if let Ok(mut process) = Process::start(&disk) {
                assert!(possible.contains(&process.applied), "seed {seed}");
                possible = vec![process.applied];
                // The start may have survived the fault.
                for _ in 0..30 {
                    let Ok(()) = process.apply(random.u64(1..8)) else { break };
                    if random.u8(..8) == 0 && process.grow(&mut random).is_err() {
                        break;
                    }
                    if random.u8(..4) == 0 && process.checkpoints.trim().is_ok() {
                        // The fault may hit this too. Only wrong rows and corruption matter.
                        drop(process.audit());
                    }
                    if random.u8(..30) == 0 {
                        disk.fail_writeback(&mut random);
                    }
                    if random.u8(..4) == 0 {
                        disk.evict();
                    }
                    if random.u8(..3) == 0 {
                        possible.push(process.applied);
                        let Ok(_) = process.checkpoint() else { break };
                        possible = vec![process.applied];
                    }
                }
            }
            disk.cancel_faults();
            if random.u8(..4) != 0 {
                disk.cut_power_at_random(&mut random);
            }
            let copy = Process::start(&disk.copy()).unwrap();
            assert!(possible.contains(&copy.applied), "seed {seed}");
            copy.audit().unwrap();
            copy.scrub().unwrap();
        }
    }
}

#[test]
fn a_kill_during_a_checkpoint_and_a_power_cut_during_the_next_start_are_not_corruption() {
    let original = new_disk();
    drop(Process::filled(&original));
    for change in 0.. {
        let disk = original.copy();
        let mut process = Process::start(&disk).unwrap();
        process.apply(1).unwrap();
        disk.inject(disk.changes() + change, DiskFault::Crash);
        if process.checkpoint().is_ok() {
            return;
        }
        open(disk.start_process(), &Owner { machine: MachineKind::OnDisk, ..owner(1) }).unwrap();
        disk.cut_power(|_| false);
        Process::start(&disk).unwrap().audit().unwrap();
    }
}

#[test]
fn checkpoints_at_the_same_entry_have_different_ids() {
    let disk = new_disk();
    let process = Process::filled(&disk);
    assert_ne!(process.checkpoint().unwrap(), process.checkpoint().unwrap());
    let id_in_process = |number| {
        let owner = Owner { machine: MachineKind::OnDisk, ..owner(number) };
        open(disk.start_process(), &owner).unwrap().recovered.snapshot
    };
    assert_ne!(id_in_process(2), id_in_process(3));
}

#[test]
fn no_flipped_bit_gives_a_wrong_answer() {
    let original = new_disk();
    drop(Process::filled(&original));
    let name = database_name(&original);
    let content = original.content(&name).unwrap();
    let is_written = |block: &usize| content[block * 4096..][..4096] != [0; 4096];
    let written: Vec<usize> = (0..content.len() / 4096).filter(is_written).collect();
    let mut random = Rng::with_seed(1);
    let mut noticed = 0;
    for flip in 0..1_000 {
        // The first flips hit the root, which contains the header that selects the checkpoint.
        let place = match flip {
            0..200 => 4096 + 2 * flip,
            _ => random.choice(&written).unwrap() * 4096 + random.usize(..4096),
        };
        let disk = original.copy();
        disk.corrupt(&name, |file| file[place] ^= 1 << (place % 9 % 8));
        let is_intact = Process::start(&disk).is_ok_and(|process| {
            assert_eq!(process.applied, 3 * KEYS, "byte {place}");
            process.audit().is_ok()
        });
        if !is_intact {
            noticed += 1;
            let error = Process::start(&disk).err().expect("the next start notices the corruption");
            assert!(error.to_string().contains("corrupt"), "byte {place}: {error}");
        }
    }
    assert!((300..1_000).contains(&noticed), "{noticed}");
}

#[test]
fn the_scrub_marks_a_cold_page_and_an_inspection_finds_it() {
    let disk = new_disk();
    let process = Process::filled(&disk);
    corrupt_a_value(&disk, &process);
    assert!(inspect(disk.copy().start_process()).unwrap().recovered.corruption.is_some());
    assert!(Process::start(&disk.copy()).is_ok(), "a start reads the whole database");

    assert_eq!(process.scrub().unwrap_err().kind(), io::ErrorKind::InvalidData);
    assert!(process.checkpoint().is_err());
    assert!(Process::start(&disk).is_err());
}

#[test]
fn a_start_reads_as_much_of_a_large_database_as_of_a_small_one() {
    let reads_of_start = |rows: u64| {
        let disk = new_disk();
        let mut process = Process::filled(&disk);
        process.add_ballast(rows);
        process.apply(KEYS).unwrap();
        drop(process);
        let before = disk.reads();
        Process::start(&disk).unwrap();
        disk.reads() - before
    };
    assert!(reads_of_start(2_000) < reads_of_start(0) + 50);
}

#[test]
fn a_view_keeps_its_checkpoint_while_the_database_changes() {
    let mut leader = Process::filled(&new_disk());
    leader.add_ballast(600);
    let frozen = leader.freeze();
    for _ in 0..5 {
        leader.apply(KEYS).unwrap();
        leader.checkpoint().unwrap();
    }
    assert_eq!(frozen.header().unwrap(), value(3 * KEYS));
    let replaced = leader.checkpoints.freeze(frozen.id()).unwrap_err();
    assert_eq!(replaced.kind(), io::ErrorKind::NotFound);

    let disk = new_disk();
    let size = frozen.id().size;
    Process::start(&disk).unwrap().receive(&frozen, size).unwrap();
    assert!(disk.used_space() < size as usize * 9 / 10, "holes take space");
    let follower = Process::start(&disk).unwrap();
    assert_eq!(follower.applied, 3 * KEYS);
    follower.audit().unwrap();
}

#[test]
fn a_transfer_resumes_after_a_power_cut() {
    let leader = Process::filled(&new_disk());
    leader.add_ballast(600);
    let frozen = leader.freeze();
    let size = frozen.id().size;
    for seed in 0..10 {
        let disk = new_disk();
        Process::start(&disk).unwrap().receive(&frozen, size - 1).unwrap();
        disk.cut_power_at_random(&mut Rng::with_seed(seed));
        let follower = Process::start(&disk).unwrap();
        let has_file = disk.names().iter().any(|name| name.ends_with(".incoming"));
        let received = follower.checkpoints.open_incoming(frozen.id()).unwrap().received();
        assert_eq!(received > 0, has_file);
        follower.receive(&frozen, size).unwrap();
    }
}

#[test]
fn a_view_without_space_ends_and_the_database_goes_on() {
    // The fault hits the view, or the write after it.
    for later in 0..4 {
        let disk = new_disk();
        let mut process = Process::filled(&disk);
        let frozen = process.freeze();
        disk.inject(disk.changes() + later, DiskFault::Full);
        process.apply(KEYS).unwrap();
        process.checkpoint().unwrap();
        process.audit().unwrap();
        assert!(frozen.read(0, 1).is_err());
    }
}

#[test]
fn a_received_database_that_is_never_loaded_replaces_nothing() {
    let leader = Process::filled(&new_disk());
    let frozen = leader.freeze();
    let disk = new_disk();
    let mut follower = Process::start(&disk).unwrap();
    follower.receive(&frozen, frozen.id().size).unwrap();
    follower.checkpoints.maintain().unwrap();
    follower.apply(4 * KEYS).unwrap();
    follower.checkpoint().unwrap();
    assert_eq!(Process::start(&disk.copy()).unwrap().applied, 4 * KEYS);

    follower.checkpoints.maintain().unwrap();
    assert!(database_name(&disk).ends_with("-000000000000-0.database"));
}

#[test]
fn a_table_that_outlives_its_read_is_noticed() {
    let process = Process::filled(&new_disk());
    let table = process.database.read(|transaction| transaction.open_table(ROWS)).unwrap();
    let is_noticed = || {
        process.checkpoint().unwrap();
        process.database.has_old_reader()
    };
    assert_eq!([is_noticed(), is_noticed(), is_noticed()], [false, true, true]);
    drop(table);
    assert!(!is_noticed());
}

#[test]
fn an_abandoned_instance_of_redb_no_longer_reaches_the_file() {
    let disk = new_disk();
    let mut process = Process::filled(&disk);
    process.add_ballast(100);
    let old_table = process.database.read(|transaction| transaction.open_table(ROWS));
    let old_table = old_table.unwrap().unwrap();
    process.checkpoint().unwrap();

    // A query that still runs keeps the old instance alive.
    let reopened = Database::open(process.database.abandon(), 32 << 10).unwrap();
    let abandoned = std::mem::replace(&mut process.database, reopened);
    process.checkpoints.trim().unwrap();
    process.apply(KEYS).unwrap();
    let error = (0..2 * KEYS).find_map(|key| old_table.get(key).err()).unwrap();
    assert!(error.to_string().contains("needs the disk space"), "{error}");

    let changes = disk.changes();
    drop(old_table);
    drop(abandoned);
    assert_eq!(disk.changes(), changes);
    process.checkpoint().unwrap();
    process.checkpoints.check().unwrap();
    let restarted = Process::start(&disk).unwrap();
    assert_eq!(restarted.applied, 4 * KEYS);
    restarted.audit().unwrap();
}

#[test]
fn a_trim_frees_the_pages_of_deleted_rows_but_none_that_a_reader_needs() {
    let disk = new_disk();
    let mut process = Process::filled(&disk);
    process.add_ballast(600);
    let old_table =
        process.database.read(|transaction| transaction.open_table(ROWS)).unwrap().unwrap();
    let transaction = process.database.begin().unwrap();
    transaction.open_table(ROWS).unwrap().retain(|key, _| key < KEYS).unwrap();
    transaction.commit().unwrap();
    process.checkpoint().unwrap();
    assert!(process.checkpoints.trim().unwrap_err().to_string().contains("old read"));
    assert_eq!(old_table.iter().unwrap().map(Result::unwrap).count(), 700);

    drop(old_table);
    let frozen = process.freeze();
    process.apply(KEYS).unwrap();
    let before = disk.used_space();
    process.checkpoints.trim().unwrap();
    assert!(disk.used_space() < before / 3, "{} of {before} bytes stay", disk.used_space());
    process.audit().unwrap();
    frozen.check().unwrap();
    assert_eq!(inspect(disk.copy().start_process()).unwrap().recovered.corruption, None);
}

#[test]
fn a_trim_waits_for_the_view_of_an_earlier_checkpoint() {
    let process = Process::filled(&new_disk());
    process.add_ballast(100);
    let frozen = process.freeze();
    process.change(|tx| tx.open_table(ROWS).unwrap().retain(|key, _| key < KEYS).unwrap());
    process.checkpoint().unwrap();
    assert_eq!(process.checkpoints.trim().unwrap_err().kind(), io::ErrorKind::ResourceBusy);
    frozen.check().unwrap();

    drop(frozen);
    process.checkpoints.trim().unwrap();
}

#[test]
fn a_trim_frees_the_blocks_that_a_crashed_process_has_written_after_its_checkpoint() {
    let disk = new_disk();
    let process = Process::filled(&disk);
    let before = disk.used_space();
    process.change(|tx| {
        tx.open_table(ROWS).unwrap().insert(KEYS, &vec![1; 3 << 20][..]).unwrap();
    });
    process.change(|tx| {
        tx.open_table(ROWS).unwrap().insert(KEYS + 1, &vec![1; 100_000][..]).unwrap();
    });
    drop(process);
    assert!(disk.used_space() > before + (3 << 20));

    let process = Process::start(&disk).unwrap();
    process.checkpoints.trim().unwrap();
    assert!(disk.used_space() < before + 20_000, "{} bytes after {before}", disk.used_space());
    process.audit().unwrap();
    process.checkpoints.check().unwrap();
}

#[test]
fn a_start_on_a_full_btrfs_first_removes_temporary_files() {
    let disk = new_disk();
    drop(Process::filled(&disk));
    let name = database_name(&disk);
    let (member, _) = name.split_once('-').unwrap();
    disk.put(&format!("{member}.allocating"), &vec![0; 100_000]);
    disk.use_copy_on_write();
    disk.limit_space(Some(disk.used_space()));
    Process::start(&disk).unwrap().audit().unwrap();
}

#[test]
fn a_trim_spares_the_table_of_a_read_that_has_panicked() {
    let process = Process::filled(&new_disk());
    let mut old_table = None;
    let read = AssertUnwindSafe(|| {
        process.database.read(|transaction| {
            old_table = Some(transaction.open_table(ROWS).unwrap());
            resume_unwind(Box::new("the application fails"));
        })
    });
    assert!(catch_unwind(read).is_err());
    process.checkpoint().unwrap();
    assert!(process.checkpoints.trim().unwrap_err().to_string().contains("old read"));
}

#[test]
fn a_database_grows_again_after_it_has_shrunk() {
    let mut process = Process::filled(&new_disk());
    let transaction = process.database.begin().unwrap();
    let mut rows = transaction.open_table(ROWS).unwrap();
    rows.insert(KEYS, &vec![1; 3 << 20][..]).unwrap();
    rows.remove(KEYS).unwrap();
    drop(rows);
    transaction.commit().unwrap();
    // redb gives up a part of its free tail in each checkpoint.
    for _ in 0..8 {
        process.checkpoint().unwrap();
    }

    // Scattered keys let the database grow in the middle of a split, while redb holds a page.
    let mut random = Rng::with_seed(1);
    let transaction = process.database.begin().unwrap();
    for _ in 0..2_000 {
        let mut rows = transaction.open_table(ROWS).unwrap();
        rows.insert(random.u64(KEYS..), &[1; 1_000][..]).unwrap();
    }
    transaction.commit().unwrap();
    process.apply(KEYS).unwrap();
    process.checkpoint().unwrap();
    process.audit().unwrap();
    process.checkpoints.check().unwrap();
}

#[test]
fn each_kind_of_machine_refuses_the_directory_of_the_other() {
    let on_disk = Owner { machine: MachineKind::OnDisk, ..owner(1) };
    for (first, second) in [(&owner(1), &on_disk), (&on_disk, &owner(1))] {
        let disk = new_disk();
        open(disk.start_process(), first).unwrap();
        let error = open(disk.start_process(), second).unwrap_err();
        assert!(matches!(error, OpenError::OtherMachine { .. }), "{error}");
    }
}

#[test]
fn a_program_without_redb_refuses_a_database_and_changes_nothing() {
    let only_files: NewStore<SimulatedFiles> = |files, _| Arc::new(SnapshotFiles::new(files));
    let disk = new_disk();
    drop(Process::filled(&disk));
    let changes = disk.changes();

    let inspected = storage::inspect(disk.start_process(), only_files).unwrap_err();
    let compacted = storage::compact(&disk.start_process(), only_files).unwrap_err();
    for error in [inspected, compacted] {
        assert!(error.to_string().contains("the feature `redb`"), "{error}");
    }
    assert_eq!(disk.changes(), changes);
}

#[test]
fn a_trim_spares_the_blocks_that_are_written_meanwhile() {
    let disk = new_disk();
    let mut process = Process::filled(&disk);
    let finish_trim = process.checkpoints.begin_trim().unwrap();
    process.apply(KEYS).unwrap();
    process.checkpoint().unwrap();
    finish_trim().unwrap();
    drop(process);
    Process::start(&disk).unwrap().audit().unwrap();
}
