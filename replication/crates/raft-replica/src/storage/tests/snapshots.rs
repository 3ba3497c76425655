//! Snapshots are complete, or they are not used.

use std::io::ErrorKind;

use super::*;
use crate::storage::DiskFault;
use crate::storage::snapshots::format::{BLOCK, SYNC_INTERVAL};

/// Large enough for several blocks.
const LARGE: u64 = 600_000;

#[test]
fn a_snapshot_returns_what_was_written() {
    let (_, server) = Server::new(1024);
    let snapshots = server.snapshots;
    for index in [0, 1, BLOCK as u64 - 1, BLOCK as u64, LARGE] {
        create_snapshot(&snapshots, at(1, index)).unwrap();
        let state = read_snapshot(&snapshots, at(1, index)).unwrap();
        assert!(state == vec![7; usize::try_from(index).unwrap()]);
    }
}

#[test]
fn corruption_at_any_byte_of_a_snapshot_is_reported() {
    let (disk, server) = Server::new(1024);
    let snapshots = server.snapshots;
    let size = create_snapshot(&snapshots, at(1, 50)).unwrap().size;
    let name = &Name::Snapshot(at(1, 50)).of(FIRST);
    for byte in 0..usize::try_from(size).unwrap() {
        disk.corrupt(name, |content| content[byte] ^= 1);
        let error = read_snapshot(&snapshots, at(1, 50)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
        assert!(error.to_string().starts_with(name), "{error}");
        disk.corrupt(name, |content| content[byte] ^= 1);
    }
    for _ in 0..size {
        disk.corrupt(name, |content| content.truncate(content.len() - 1));
        let error = read_snapshot(&snapshots, at(1, 50)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
    }
}

#[test]
fn a_new_snapshot_replaces_older_ones_but_not_for_their_readers() {
    let (disk, server) = Server::new(1024);
    let snapshots = server.snapshots;
    let old = create_snapshot(&snapshots, at(1, 50)).unwrap();
    let mut reader = snapshots.open(old).unwrap();
    create_snapshot(&snapshots, at(2, 60)).unwrap();
    assert_eq!(read_snapshot(&snapshots, old.last).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(reader.read_to_end(&mut Vec::new()).unwrap(), 50);
    // A late one does not replace a newer one.
    receive_snapshot(&snapshots, at(2, 55)).unwrap();
    read_snapshot(&snapshots, at(2, 55)).unwrap();
    Server::start(&disk).unwrap();
    let found = disk.names().into_iter().filter(|name| name.contains("snapshot"));
    assert_eq!(found.collect::<Vec<_>>(), [Name::Snapshot(at(2, 60)).of(FIRST)]);
}

#[test]
fn a_transfer_continues_after_a_failed_sync_and_a_restart() {
    let (id, file) = snapshot_file(at(1, SYNC_INTERVAL + 100));
    let (disk, server) = Server::new(1024);
    let mut incoming = server.snapshots.open_incoming(id).unwrap();
    disk.inject(disk.changes() + 1, DiskFault::Error);
    assert!(incoming.write_chunk(0, &file).is_err());

    let (server, found) = Server::start(&disk).unwrap();
    assert_eq!(found.snapshot, None);
    let mut incoming = server.snapshots.open_incoming(id).unwrap();
    assert_eq!(incoming.id(), id);
    assert_eq!(incoming.received(), SYNC_INTERVAL);
    incoming.write_chunk(SYNC_INTERVAL, &file.slice(SYNC_INTERVAL as usize..)).unwrap();
    let excess = incoming.write_chunk(id.size, &Bytes::from_static(&[0]));
    assert_eq!(excess.unwrap_err().kind(), ErrorKind::InvalidData);
    incoming.finish().unwrap();
    disk.cut_power(|_| false);
    assert_eq!(restart(&disk).snapshot, Some(id));
}

#[test]
fn a_mixed_or_misnamed_snapshot_is_rejected_and_begins_again() {
    // Two servers encode the same state in different orders, as with a `HashMap`.
    let create = |bytes: [u8; 2]| {
        let (_, server) = Server::new(1024);
        let snapshots = server.snapshots;
        let mut writer = snapshots.create(at(1, 5)).unwrap();
        for byte in bytes {
            writer.write_all(&[byte; BLOCK]).unwrap();
        }
        let id = writer.finish().unwrap();
        snapshots.open_outgoing(id).unwrap().read_chunk(0, id.size).unwrap()
    };
    let first = create([1, 2]);
    let second = create([2, 1]);
    let mixed = [&first[..BLOCK + 8], &second[BLOCK + 8..]].concat();
    for (last, file) in
        [(at(1, 5), &mixed[..]), (at(1, 5), &first[..BLOCK + 8]), (at(2, 5), &first)]
    {
        let (disk, server) = Server::new(1024);
        let id = SnapshotId { last, size: file.len() as u64 };
        let mut incoming = server.snapshots.open_incoming(id).unwrap();
        incoming.write_chunk(0, &Bytes::copy_from_slice(file)).unwrap();
        assert_eq!(incoming.finish().unwrap_err().kind(), ErrorKind::InvalidData);
        assert_eq!(server.snapshots.open_incoming(id).unwrap().received(), 0);
        assert!(disk.names().iter().all(|name| !name.ends_with(".snapshot")));
    }
}

#[test]
fn an_ignored_write_error_fails_the_snapshot() {
    let (disk, server) = Server::new(1024);
    let names = disk.names();
    let mut writer = server.snapshots.create(at(1, 5)).unwrap();
    disk.inject(disk.changes(), DiskFault::Full);
    assert!(writer.write_all(&[0; BLOCK]).is_err());
    assert_eq!(writer.finish().unwrap_err().kind(), ErrorKind::StorageFull);
    assert_eq!(disk.names(), names);
}

#[test]
fn an_ignored_read_error_fails_later_reads() {
    let (disk, server) = Server::with_data();
    let mut reader = server.snapshots.open(SnapshotId { last: at(1, 2), size: 0 }).unwrap();
    disk.inject_read_error(disk.reads());
    for _ in 0..2 {
        assert_ne!(reader.read(&mut [0]).unwrap_err().kind(), ErrorKind::InvalidData);
    }
}

#[test]
fn a_corrupt_snapshot_can_be_written_again() {
    let (disk, server) = Server::new(1024);
    let id = create_snapshot(&server.snapshots, at(1, 50)).unwrap();
    let read =
        |offset, length| server.snapshots.open_outgoing(id).unwrap().read_chunk(offset, length);
    assert_eq!(read(1, u64::MAX).unwrap_err().kind(), ErrorKind::UnexpectedEof);
    disk.corrupt(&Name::Snapshot(id.last).of(FIRST), |content| content.truncate(20));
    assert_eq!(read(1, 2).unwrap_err().kind(), ErrorKind::InvalidData);
    create_snapshot(&server.snapshots, id.last).unwrap();
    assert_eq!(read(1, 2).unwrap()[..], [7, 7]);
    assert_eq!(restart(&disk).snapshot, Some(id));
}
