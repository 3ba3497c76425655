//! A data folder in the file system, and whose it is.

use raft_cluster::Pid;

use super::super::simulated::SimulatedDisk;
use super::super::{Folder, Inspection, OpenError};
use super::{PID, Server, entries};
use crate::membership::DiskId;

#[test]
fn a_folder_is_used_by_one_process_and_keeps_the_log() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("data/1");
    let open = || Inspection::new(Folder::open(&path)?, PID, DiskId(fastrand::u64(..)))?.open();
    let (mut storage, mut upkeep, found) = open().unwrap();
    assert_eq!((found.start, found.entries.len()), (1, 0));
    storage.write(None, &entries(1, 1..10)).unwrap();
    while upkeep.run().unwrap() {}
    assert!(matches!(open(), Err(OpenError::InUse(used)) if used == path));
    drop((storage, upkeep));
    let (_, _, again) = open().unwrap();
    assert_eq!((again.disk, again.start), (found.disk, 2));
    assert_eq!(again.entries, entries(1, 1..10));
}

#[test]
fn errors_name_the_file() {
    let parent = tempfile::tempdir().unwrap();
    std::fs::write(parent.path().join("file"), "").unwrap();
    let error = Folder::open(&parent.path().join("file/data")).unwrap_err();
    assert!(error.to_string().contains("file/data: "), "{error}");
}

#[test]
fn folders_of_others_are_refused() {
    let disk = SimulatedDisk::new(1024);
    let (mut server, found) = Server::start(&disk).unwrap();
    assert_eq!(found.disk, DiskId(9));
    server.storage.write(None, &entries(1, 1..3)).unwrap();
    let open = |pid| {
        Inspection::new(disk.start_process(), pid, DiskId(10))?.open().map(|(.., found)| found)
    };
    assert_eq!(open(PID).unwrap().disk, DiskId(9));
    assert!(matches!(open(Pid::new(2)), Err(OpenError::OtherServer { found: PID, .. })));
    disk.damage("identity", |content| content[8] += 1);
    assert!(matches!(open(PID), Err(OpenError::UnknownFormat { version: 3, .. })));
    disk.damage("identity", |content| content[8] -= 1);
    disk.damage("identity", |content| content[20] += 1);
    assert!(matches!(open(PID), Err(OpenError::Damaged(_))));
    // With a new identity, the server would vote again in the terms of the old one.
    disk.remove("identity");
    assert!(matches!(open(PID), Err(OpenError::Damaged(_))));
}
