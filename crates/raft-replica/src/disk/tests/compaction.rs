//! The compaction of a stopped server's database.

use redb::ReadableTableMetadata;

use super::*;
use crate::data_directory::compact;

const BALLAST_ROWS: u64 = 1_200;

/// Returns the disk of a stopped server that deleted every other row.
fn thinned() -> SimulatedDisk {
    let disk = new_disk();
    let process = Process::filled(&disk);
    let transaction = process.database.begin().unwrap();
    for key in KEYS..KEYS + BALLAST_ROWS {
        transaction.open_table(ROWS).unwrap().insert(key, &[1; 300][..]).unwrap();
    }
    transaction.commit().unwrap();
    process.checkpoint().unwrap();

    let transaction = process.database.begin().unwrap();
    transaction.open_table(ROWS).unwrap().retain_in(KEYS.., |key, _| key % 2 == 0).unwrap();
    transaction.commit().unwrap();
    process.checkpoint().unwrap();
    disk
}

/// Checks that the server starts with all its rows, and can change them.
fn assert_works(disk: &SimulatedDisk) {
    assert_eq!(inspect(disk.start_process()).unwrap().recovered.corruption, None);
    let mut process = Process::start(disk).unwrap();
    assert_eq!(process.applied, 3 * KEYS);
    process.audit().unwrap();
    let rows = process.database.read(|tx| tx.open_table(ROWS).unwrap().len().unwrap());
    assert_eq!(rows.unwrap(), KEYS + BALLAST_ROWS / 2);

    process.apply(KEYS).unwrap();
    process.checkpoint().unwrap();
    process.checkpoints.check().unwrap();
}

#[test]
fn a_compaction_packs_half_empty_pages_on_a_disk_without_space_for_a_second_database() {
    let disk = thinned();
    Process::start(&disk).unwrap().checkpoints.trim().unwrap();
    let before = disk.used_space();
    let file_length = || disk.content(&database_name(&disk)).unwrap().len();
    let length_before = file_length();
    disk.limit_space(Some(before + before * 3 / 4));
    let compacted = compact(&disk.start_process()).unwrap();
    assert!(disk.used_space() < before * 3 / 4, "{compacted:?}");
    assert_eq!(compacted.bytes_before - compacted.bytes_after, (before - disk.used_space()) as u64);
    assert!(file_length() < length_before * 3 / 4, "{} of {length_before} bytes", file_length());
    assert_works(&disk);
}

#[test]
fn a_compaction_that_fills_the_disk_gives_its_space_back() {
    let disk = thinned();
    Process::start(&disk).unwrap().checkpoints.trim().unwrap();
    let before = disk.used_space();
    disk.limit_space(Some(before + 40_000));
    let error = compact(&disk.start_process()).unwrap_err().to_string();
    assert!(error.contains("the database is intact"), "{error}");
    assert!(disk.used_space() <= before + 10_000);
    disk.limit_space(None);
    assert_works(&disk);
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_crash_or_a_disk_error_during_a_compaction_loses_nothing_even_with_a_power_cut() {
    let original = thinned();
    let undisturbed = original.copy();
    let first = undisturbed.changes();
    compact(&undisturbed.start_process()).unwrap();
    let changes = undisturbed.changes() - first;

    let mut random = Rng::with_seed(1);
    for change in 0..changes {
        let disk = original.copy();
        let fault = if change % 5 == 0 { DiskFault::Crash } else { DiskFault::Error };
        disk.inject(disk.changes() + change, fault);
        assert!(compact(&disk.start_process()).is_err());
        disk.cut_power_at_random(&mut random);
        if random.u8(..16) == 0 {
            compact(&disk.start_process()).unwrap();
        }
        assert_works(&disk);
    }
}

#[test]
fn a_compaction_leaves_a_corrupt_directory_alone() {
    let disk = thinned();
    disk.remove(disk.names().iter().find(|name| name.ends_with(".log")).unwrap());
    let changes = disk.changes();
    assert!(compact(&disk.start_process()).is_err());
    assert_eq!(disk.changes(), changes);
}
