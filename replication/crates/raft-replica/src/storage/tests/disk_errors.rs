//! A full disk delays the log, and a failed write ends it.

use std::io::ErrorKind;

use super::*;
use crate::storage::DiskFault;
use crate::storage::files::SECTOR;

const SEGMENT: u64 = 1 << 14;

#[test]
fn after_a_failed_sync_nothing_is_written() {
    let (disk, mut server) = Server::new(SEGMENT);
    server.write(&entries(1, 1..3)).unwrap();
    disk.inject(disk.changes() + 1, DiskFault::Error);
    let failed = server.write(&entries(1, 3..5));
    assert!(matches!(failed, Err(WriteError::Failed(_))));
    let changes = disk.changes();
    let failed = server.write(&entries(1, 3..5));
    assert!(matches!(failed, Err(WriteError::Failed(_))));
    assert_eq!(disk.changes(), changes);
    // The batch is in the page cache, but not on the disk. The next process writes it again.
    let (_, found) = Server::start(&disk).unwrap();
    disk.cut_power(|_| false);
    let (_, again) = Server::start(&disk).unwrap();
    assert_eq!(found.entries.len(), 4);
    assert_eq!(again.entries.len(), 4);
}

#[test]
fn a_write_never_waits_for_a_new_segment() {
    let (disk, mut server) = Server::new(1024);
    for index in 1..50 {
        server.run_maintenance().unwrap();
        let changes = disk.changes();
        server.write(&entries(1, [index])).unwrap();
        assert_eq!(disk.changes(), changes + 2, "a write and a sync");
    }
    assert!(disk.names().contains(&segment(7)));
}

#[test]
fn only_a_small_batch_in_unwritten_space_is_padded() {
    let is_last_padded = |batches: &[Range<u64>]| {
        let (disk, mut server) = Server::new(SEGMENT);
        let (last, earlier) = batches.split_last().unwrap();
        for batch in earlier {
            server.write(&entries(1, batch.clone())).unwrap();
        }
        server.run_maintenance().unwrap();
        disk.inject(disk.changes() + 1, DiskFault::Crash);
        server.write(&entries(1, last.clone())).unwrap_err();
        let mut sectors = 0;
        disk.cut_power(|_| {
            sectors += 1;
            true
        });
        // A write that begins within a sector reaches one more.
        let padded = SEGMENT as usize / 2 / SECTOR;
        sectors == padded || sectors == padded + 1
    };
    assert!(is_last_padded(&[1..20, 20..21]));
    assert!(!is_last_padded(&[1..2, 2..3]));
    assert!(!is_last_padded(&[1..20, 20..40]));
    assert!(is_last_padded(&[1..2, 2..90, 90..120, 120..121]), "in the next segment");
}

#[test]
fn padding_stays_within_the_reserved_space() {
    let (disk, mut server) = Server::new(SEGMENT);
    // The first batch leaves less space than a padded one takes.
    server.write(&entries(1, 1..80)).unwrap();
    server.write(&entries(1, [80])).unwrap();
    assert_eq!(disk.content(&segment(1)).unwrap().len() as u64, SEGMENT);
}

#[test]
fn the_log_takes_bounded_space() {
    let disk = SimulatedDisk::new(1024);
    for index in 1..200 {
        // The server crashes after each write.
        let (mut server, _) = Server::start(&disk).unwrap();
        server.write(&entries(1, [index])).unwrap();
        if index % 10 == 0 {
            server.do_action(&Action::Create(at(1, index))).unwrap();
        }
        server.run_maintenance().unwrap();
        let used = disk.used_space();
        assert!(used < 12_000, "{used} bytes after entry {index}: {:?}", disk.names());
    }
}

#[test]
fn a_full_copy_on_write_disk_delays_a_growing_batch() {
    for attempts in 1..20 {
        let (disk, mut server) = Server::new(1024);
        disk.use_copy_on_write();
        disk.limit_space(Some(0));
        for last in 1..=attempts {
            assert!(matches!(server.write(&entries(1, 1..=last)), Err(WriteError::Retry(_))));
        }
        assert_eq!(restart(&disk.durable_copy()).entries, []);
        disk.limit_space(None);
        let all = entries(1, 1..=attempts + 1);
        server.write(&all).unwrap();
        assert_eq!(restart(&disk.durable_copy()).entries, all);
        assert_eq!(restart(&disk.copy()).entries, all);
    }
}

#[test]
fn released_segments_are_deleted_although_the_note_finds_no_space() {
    let (disk, mut server) = Server::with_data();
    create_snapshot(&server.snapshots, at(1, 15)).unwrap();
    disk.use_copy_on_write();
    disk.limit_space(Some(0));
    // This batch begins a segment, but does not reach the disk, so the previous segment has to
    // stay.
    assert!(matches!(server.write(&entries(1, 16..22)), Err(WriteError::Retry(_))));
    server.wal.release(at(1, 15));
    assert!(matches!(server.run_maintenance(), Err(WriteError::Retry(_))));
    assert!(!disk.names().contains(&segment(1)));
    disk.cut_power(|_| true);
    assert_eq!(Expected::from(restart(&disk)).last(), at(1, 15));
}

#[test]
fn a_server_starts_on_a_full_disk() {
    let (disk, mut server) = Server::new(1024);
    server.run_maintenance().unwrap();
    server.write(&entries(1, [1])).unwrap();
    let copy_on_write = disk.copy();
    disk.limit_space(Some(0));
    assert_eq!(Expected::from(restart(&disk)).last(), at(1, 1));
    // The last batch is written again, into the space of the spare segment.
    copy_on_write.use_copy_on_write();
    copy_on_write.limit_space(Some(copy_on_write.used_space()));
    assert_eq!(Expected::from(restart(&copy_on_write)).last(), at(1, 1));
    // A noted batch needs no space at all.
    copy_on_write.limit_space(Some(0));
    assert_eq!(Expected::from(restart(&copy_on_write)).last(), at(1, 1));
}

#[test]
fn missing_descriptors_delay_the_log() {
    let (disk, mut server) = Server::new(1024);
    disk.exhaust_descriptors();
    let Err(WriteError::Retry(error)) = server.write(&entries(1, 1..20)) else { panic!() };
    assert_ne!(error.kind(), ErrorKind::StorageFull);
    let named = crate::storage::error::with_path::<()>("file".as_ref(), Err(error)).unwrap_err();
    assert!(matches!(named.into(), WriteError::Retry(_)));
    assert!(matches!(server.maintenance.run(), Err(WriteError::Retry(_))));
    disk.free_descriptors();
    server.write(&entries(1, 1..20)).unwrap();
    assert_eq!(restart(&disk).entries, entries(1, 1..20));
}

#[test]
fn a_file_that_is_replaced_while_in_use_stops_the_server() {
    for name in ["identity".into(), segment(1)] {
        let (disk, mut server) = Server::new(1024);
        disk.put(&name, &disk.content(&name).unwrap());
        server.write(&entries(1, [1])).unwrap();
        let Err(WriteError::Failed(error)) = server.maintenance.run() else { panic!("{name}") };
        assert!(error.to_string().starts_with(&name), "{error}");
        assert_eq!(restart(&disk).corruption.is_some(), name == segment(1));
    }
}

#[test]
fn a_deleted_spare_segment_takes_no_batch() {
    let (disk, mut server) = Server::new(1024);
    server.run_maintenance().unwrap();
    disk.remove(&segment(2));
    server.write(&entries(1, 1..4)).unwrap();
    assert!(matches!(server.write(&entries(1, 4..9)), Err(WriteError::Failed(_))));
}

#[test]
fn an_idle_server_writes_nothing() {
    let (disk, mut server) = Server::with_data();
    let changes = disk.changes();
    server.write(&[]).unwrap();
    server.run_maintenance().unwrap();
    assert_eq!(disk.changes(), changes);
}
