//! Old blocks, failed writebacks and read errors, and the scrub that finds them.

use super::*;

const BLOCK: usize = 4096;

/// The blocks of the file that precede the first block of the database: the mark, the root, the bookmark, and two copies
/// each of the index and of the first table.
const METADATA_BLOCKS: usize = 7;

fn block(file: &[u8], number: usize) -> Option<&[u8]> {
    file.get(number * BLOCK..(number + 1) * BLOCK)
}

fn is_refused_as_corrupt(disk: &SimulatedDisk) -> bool {
    Process::start(disk).is_err_and(|error| error.to_string().contains("corrupt"))
}

/// Returns the offset of each copy of a recent value in the file. One of them is in a reachable page.
fn find_value(disk: &SimulatedDisk, process: &Process) -> Vec<usize> {
    let value = value(process.applied - 1);
    let content = disk.content(&database_name(disk)).unwrap();
    (0..content.len())
        .filter(|&at| content[at] == value[0] && content[at..].starts_with(&value))
        .collect()
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn no_old_block_gives_a_wrong_answer_or_reaches_another_server() {
    let original = new_disk();
    let mut process = Process::filled(&original);
    let name = database_name(&original);
    let mut random = Rng::with_seed(1);
    let mut versions = Vec::new();
    for _ in 0..40 {
        versions.push(original.content(&name).unwrap());
        process.apply(random.u64(1..KEYS)).unwrap();
        process.checkpoint().unwrap();
    }
    let applied = process.applied;
    let frozen = process.freeze();
    let size = frozen.id().size;
    let pieces = |frozen: &FrozenCheckpoint| -> io::Result<Vec<_>> {
        (0..size).step_by(1 << 18).map(|at| frozen.read(at, (size - at).min(1 << 18))).collect()
    };
    let expected = pieces(&frozen).unwrap();
    let latest = original.content(&name).unwrap();

    // The disk loses the write of a block, and with it those of the table, or of both the table and the index.
    let mut cases = Vec::new();
    for old in &versions {
        let blocks = METADATA_BLOCKS..old.len() / BLOCK;
        for number in blocks.filter(|&number| block(old, number) != block(&latest, number)) {
            cases.extend([7, 5, 3].map(|first_lost| (old, number, first_lost..METADATA_BLOCKS)));
        }
    }
    random.shuffle(&mut cases);

    let mut noticed = 0;
    for (case, (old, number, checksums)) in cases[..1_000].iter().enumerate() {
        let disk = original.copy();
        let lose_writes = || {
            disk.corrupt(&name, |file| {
                for lost in checksums.clone().chain([*number]) {
                    file[lost * BLOCK..][..BLOCK].copy_from_slice(block(old, lost).unwrap());
                }
            });
        };
        let is_server_running = case % 2 == 0;
        if !is_server_running {
            lose_writes();
        }
        let is_intact = Process::start(&disk).is_ok_and(|process| {
            assert_eq!(process.applied, applied, "case {case}");
            if is_server_running {
                lose_writes();
            }
            if case % 4 < 2 {
                return process.audit().is_ok();
            }
            let sent = pieces(&process.freeze());
            sent.inspect(|sent| assert!(*sent == expected, "case {case}")).is_ok()
        });
        if !is_intact {
            noticed += 1;
            assert!(is_refused_as_corrupt(&disk), "case {case}");
        }
    }
    // The other cases hit a free block.
    assert!((700..1_000).contains(&noticed), "{noticed}");
}

#[test]
fn a_failed_writeback_stops_the_database_but_costs_no_checkpoint() {
    let original = new_disk();
    drop(Process::filled(&original));
    let mut failed_reads = 0;
    for seed in 0..20 {
        let disk = original.copy();
        let mut process = Process::start(&disk).unwrap();
        for _ in 0..3 {
            process.apply(KEYS).unwrap();
        }
        disk.fail_writeback(&mut Rng::with_seed(seed));
        disk.evict();
        if process.audit().is_err() {
            failed_reads += 1;
            assert!(process.checkpoints.maintain().is_err(), "the server keeps running");
            assert!(process.checkpoint().is_err());
            let next = Process::start(&disk).unwrap();
            assert_eq!(next.applied, 3 * KEYS);
            next.audit().unwrap();
        }
    }
    assert!(failed_reads > 10, "{failed_reads}");
}

#[test]
fn a_start_makes_a_checkpoint_durable_that_only_the_page_cache_has() {
    let original = new_disk();
    drop(Process::filled(&original));
    for change in 0.. {
        let disk = original.copy();
        let mut process = Process::start(&disk).unwrap();
        process.apply(1).unwrap();
        disk.inject(disk.changes() + change, DiskFault::Error);
        if process.checkpoint().is_ok() {
            return;
        }
        let applied = Process::start(&disk).unwrap().applied;
        disk.evict();
        let process = Process::start(&disk).unwrap();
        assert_eq!(process.applied, applied);
        process.audit().unwrap();
    }
}

#[test]
fn a_read_error_that_repeats_is_corruption() {
    let readers: [fn(&Process) -> bool; 3] = [
        |process| process.audit().is_ok(),
        |process| process.scrub().is_ok(),
        |process| process.freeze().read(0, 1 << 20).is_ok(),
    ];
    for can_read in readers {
        let disk = new_disk();
        let offsets = find_value(&disk, &Process::filled(&disk));
        let process = Process::start(&disk).unwrap();
        for offset in offsets {
            disk.make_unreadable(&database_name(&disk), offset);
        }
        assert!(!can_read(&process));
        let error = process.checkpoints.maintain().unwrap_err();
        assert!(error.to_string().contains("the error repeats"), "{error}");
        assert!(is_refused_as_corrupt(&disk.copy()));
    }
}

#[test]
fn a_passing_read_error_goes_unnoticed() {
    let disk = new_disk();
    drop(Process::filled(&disk));
    let process = Process::start(&disk).unwrap();
    disk.inject_read_error(disk.reads());
    process.audit().unwrap();
    disk.inject_read_error(disk.reads());
    process.scrub().unwrap();
    process.checkpoints.maintain().unwrap();
}

#[test]
fn an_outage_or_an_unreliable_disk_stops_the_database_but_is_not_corruption() {
    let original = new_disk();
    drop(Process::filled(&original));
    let errors_at_changing_offsets = |disk: &SimulatedDisk| {
        for later in [1, 6, 13] {
            disk.inject_read_error(disk.reads() + later);
        }
    };
    for fail in [SimulatedDisk::fail_all_reads, errors_at_changing_offsets] {
        let disk = original.copy();
        let process = Process::start(&disk).unwrap();
        fail(&disk);
        assert!(process.scrub().is_err());
        assert!(process.checkpoints.maintain().is_err());
        disk.cancel_faults();
        Process::start(&disk).unwrap().audit().unwrap();
    }
}

#[test]
fn corruption_in_free_pages_harms_nothing() {
    const DELETED: TableDefinition<u64, &[u8]> = TableDefinition::new("deleted");
    let disk = new_disk();
    let mut process = Process::filled(&disk);
    process.change(|tx| {
        for key in 0..20 {
            tx.open_table(DELETED).unwrap().insert(key, &[1; 30_000][..]).unwrap();
        }
    });
    process.checkpoint().unwrap();
    process.change(|tx| assert!(tx.delete_table(DELETED).unwrap()));
    process.checkpoint().unwrap();
    let name = database_name(&disk);
    let content = disk.content(&name).unwrap();
    let offsets = (0..content.len()).step_by(BLOCK);
    let deleted: Vec<usize> = offsets.filter(|&at| content[at..][..BLOCK] == [1; BLOCK]).collect();
    assert!(deleted.len() > 100, "{}", deleted.len());
    for offset in deleted {
        disk.corrupt(&name, |file| file[offset] ^= 1);
        disk.make_unreadable(&name, offset + 1_000);
    }

    process.scrub().unwrap();
    assert_eq!(inspect(disk.copy().start_process()).unwrap().recovered.corruption, None);
    // The database reuses these pages while the view is open.
    let frozen = process.freeze();
    process.apply(KEYS).unwrap();
    process.add_ballast(100);
    process.audit().unwrap();
    Process::start(&new_disk()).unwrap().receive(&frozen, frozen.id().size).unwrap();
}

#[test]
fn the_scrub_continues_after_checkpoints_and_restarts() {
    let disk = new_disk();
    let process = Process::filled(&disk);
    // A step verifies 2 MiB, which is 32 of these rows.
    process.change(|tx| {
        for key in KEYS..KEYS + 80 {
            tx.open_table(ROWS).unwrap().insert(key, &[1; 60_000][..]).unwrap();
        }
        tx.open_table(ROWS).unwrap().insert(u64::MAX, &[2; 60_000][..]).unwrap();
    });
    process.checkpoint().unwrap();
    disk.corrupt(&database_name(&disk), |file| {
        let last_row = file.chunks(BLOCK).position(|block| block == [2; BLOCK]).unwrap();
        file[last_row * BLOCK] ^= 1;
    });

    for _ in 0..2 {
        let mut process = Process::start(&disk).unwrap();
        assert!(process.checkpoints.scrub().unwrap());
        process.apply(1).unwrap();
        process.checkpoint().unwrap();
    }
    let error = Process::start(&disk).unwrap().checkpoints.scrub().unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

#[test]
fn the_scrub_finds_a_flipped_bit_that_the_page_cache_hides() {
    let original = new_disk();
    let process = Process::filled(&original);
    process.change(|tx| {
        for key in KEYS..KEYS + 40 {
            tx.open_table(ROWS).unwrap().insert(key, &[1; 60_000][..]).unwrap();
        }
    });
    process.checkpoint().unwrap();
    let name = database_name(&original);
    let content = original.content(&name).unwrap();
    let is_in_row = |block: &[u8]| block == [1; BLOCK];
    let first = content.chunks(BLOCK).position(is_in_row).unwrap();
    let last = content.chunks(BLOCK).rposition(is_in_row).unwrap();
    assert!((last - first) * BLOCK > 2 << 20, "the blocks must lie in different slices");

    for number in [first, last] {
        let disk = original.copy();
        let process = Process::start(&disk).unwrap();
        disk.corrupt_behind_cache(&name, |file| file[number * BLOCK] ^= 1);
        process.checkpoints.check().unwrap();
        let error = (0..4).try_for_each(|_| process.scrub()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        assert!(is_refused_as_corrupt(&disk));
    }
}

/// Flips a bit above the volume, as a bug or faulty memory would. Only redb's own checksums reveal it.
pub(super) fn write_a_wrong_page(disk: &SimulatedDisk, process: &Process) {
    let content = disk.content(&database_name(disk)).unwrap();
    for offset in find_value(disk, process) {
        let mut page = block(&content, offset / BLOCK).unwrap().to_vec();
        page[offset % BLOCK] ^= 1;
        let in_database = (offset / BLOCK - METADATA_BLOCKS) * BLOCK;
        process.database.file().volume().write(in_database as u64, &page).unwrap();
    }
    process.checkpoint().unwrap();
}

#[test]
fn a_page_that_was_wrong_before_it_was_written_stops_the_server_which_keeps_its_data() {
    let disk = new_disk();
    let process = Process::filled(&disk);
    write_a_wrong_page(&disk, &process);

    let frozen = process.freeze();
    let follower_disk = new_disk();
    let follower = Process::start(&follower_disk).unwrap();
    let names = follower_disk.names();
    let error = follower.receive(&frozen, frozen.id().size).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    assert_eq!(follower_disk.names(), names);

    assert_eq!(process.scrub().unwrap_err().kind(), io::ErrorKind::InvalidData);
    let error = process.checkpoints.maintain().unwrap_err();
    assert!(error.to_string().contains("invalid page"), "{error}");
    assert_eq!(Process::start(&disk).unwrap().applied, process.applied);
}

#[test]
fn a_server_whose_database_redb_rejects_does_not_start_and_does_not_rejoin() {
    let disk = new_disk();
    let process = Process::filled(&disk);
    let volume = process.database.file().volume();
    let mut header = volume.header();
    header[0] ^= 1;
    volume.commit(&header, volume.length()).unwrap();
    drop(process);

    let names = disk.names();
    let one_of_three = Owner { machine: MachineKind::OnDisk, ..owner(2) };
    let error = open(disk.start_process(), &one_of_three).unwrap_err();
    assert!(error.to_string().contains("invalid page"), "{error}");
    assert_eq!(disk.names(), names);
}
