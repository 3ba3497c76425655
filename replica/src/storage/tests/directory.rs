//! The files of a data directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::{CLUSTER, entries, entry_with, owner, voted};
use crate::storage::{Directory, OpenError, Opened, WriteError, inspect, open};

fn start(path: &Path) -> Opened<Directory> {
    open(Directory::open(path).unwrap(), &owner(fastrand::u64(..))).unwrap()
}

#[test]
fn a_directory_is_used_by_one_process_and_keeps_the_log() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data/1");
    let mut opened = start(&path);
    opened.wal.write(CLUSTER, voted(1, 2), &entries(1, 1..10)).unwrap();
    opened.upkeep.run().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| assert!(matches!(Directory::open(&path), Err(OpenError::InUse(_)))));
        assert!(matches!(Directory::open_read_only(&path), Err(OpenError::InUse(_))));
    });
    drop(opened);
    let found = inspect(Directory::open_read_only(&path).unwrap()).unwrap().recovered;
    assert_eq!(found.entries, entries(1, 1..10));
    assert_eq!(start(&path).recovered, found);
}

#[test]
fn only_the_owner_has_access() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data");
    start(&path);
    let mode = |path: &Path| fs::metadata(path).unwrap().mode() & 0o777;
    assert_eq!(mode(&path), 0o700);
    let modes = fs::read_dir(&path).unwrap().map(|file| mode(&file.unwrap().path()));
    assert_eq!(modes.collect::<Vec<_>>(), [0o600; 4]);
}

#[test]
fn a_deleted_or_replaced_directory_stops_the_server() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data");
    let mut opened = start(&path);
    let mut check = || {
        let Err(WriteError::Failed(error)) = opened.upkeep.run() else { panic!() };
        assert!(error.to_string().contains("deleted or replaced"), "{error}");
    };
    fs::remove_dir_all(&path).unwrap();
    check();
    start(&path);
    check();
    assert!(opened.wal.retire().is_err(), "the new directory was changed");
}

#[test]
fn the_allocation_of_a_segment_notices_a_deleted_directory() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data");
    let mut opened = start(&path);
    fs::remove_dir_all(&path).unwrap();
    let mut write = |index| {
        let entry = entry_with(index, vec![0; 4 << 20]);
        opened.wal.write(CLUSTER, voted(1, 2), &[entry])
    };
    let error = (1..100).find_map(|index| write(index).err()).unwrap();
    assert!(error.to_string().contains("deleted or replaced"), "{error}");
}

#[test]
fn reading_a_missing_directory_names_it_and_creates_nothing() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data");
    let error = Directory::open_read_only(&path).unwrap_err();
    assert!(error.to_string().contains("/data: "), "{error}");
    assert!(!path.exists());
}
