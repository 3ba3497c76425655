//! The files of a data directory.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::Path;

use rustix::process::geteuid;

use super::{CLUSTER, entries, entry_with, inspect, open, owner, voted};
use crate::storage::{Directory, OpenError, Opened, WriteError};

fn start(path: &Path) -> Opened<Directory> {
    open(Directory::open(path).unwrap(), &owner(fastrand::u64(..))).unwrap()
}

#[test]
fn a_directory_is_used_by_one_process_and_keeps_the_log() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data/1");
    let mut opened = start(&path);
    opened.wal.write(CLUSTER, voted(1, 2), &entries(1, 1..10)).unwrap();
    opened.maintenance.run().unwrap();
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

/// Two users that do not run the tests.
const SERVER: u32 = 12_345;
const STRANGER: u32 = 12_346;

fn check_owner(path: &Path) -> Result<(), OpenError> {
    Directory::open_read_only(path)?.check_owner(SERVER)
}

#[test]
fn a_directory_may_belong_to_root_but_not_to_another_user() {
    check_owner(Path::new("/usr")).unwrap();

    let directory = tempfile::tempdir().unwrap();
    if geteuid().is_root() {
        lchown(&directory, Some(STRANGER), None).unwrap();
    }
    let error = check_owner(directory.path()).unwrap_err();
    assert!(error.to_string().contains("chown -R 12345"), "{error}");
}

#[test]
fn the_root_of_a_volume_is_refused_only_if_another_user_has_put_something_there() {
    if !geteuid().is_root() {
        eprintln!("skipped: only root can create the files of other users");
        return;
    }
    for mode in [0o2775, 0o777] {
        let volume = tempfile::tempdir().unwrap();
        let volume = volume.path();
        fs::set_permissions(volume, fs::Permissions::from_mode(mode)).unwrap();
        fs::create_dir(volume.join("lost+found")).unwrap();
        assert!(!start(volume).recovered.is_join_only);
        lchown(volume.join("identity"), Some(SERVER), None).unwrap();
        check_owner(volume).unwrap();

        let link = volume.join("admin.sock");
        symlink("/usr", &link).unwrap();
        lchown(&link, Some(STRANGER), None).unwrap();
        let error = check_owner(volume).unwrap_err();
        assert!(error.to_string().contains("admin.sock belongs to user 12346"), "{error}");
    }
}

#[test]
fn a_deleted_or_replaced_directory_stops_the_server() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data");
    let mut opened = start(&path);
    let mut check = || {
        let Err(WriteError::Failed(error)) = opened.maintenance.run() else { panic!() };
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
