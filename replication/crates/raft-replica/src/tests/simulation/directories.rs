//! Passes a backup of the simulation through the operator's tools, on the real file system.

use raft_cluster::Config;

use super::*;
use crate::backup::forgery::entries;
use crate::backup::{self, BackupError, RestoreOptions, RestoreTime, verify};

const PID: Pid = Pid::new(1);

/// Restores a backup. The directory must then give backups with the same entries.
pub(super) fn restore_and_back_up(original: &[u8]) {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("data");
    let options = RestoreOptions::new().time(RestoreTime::Keep);
    let prepare = || options.prepare(original, &directory, &Config::local(1), PID);

    let abandoned = prepare().unwrap();
    assert_eq!(abandoned.dropped_commands(), 0);
    drop(abandoned);
    assert!(!directory.exists(), "an abandoned restore leaves a directory behind");
    prepare().unwrap().commit().unwrap();
    let second = backup::restore(original, &directory, &Config::local(1), PID);
    let is_refused = matches!(second, Err(BackupError::NotEmpty(_) | BackupError::InTheFuture(_)));
    assert!(is_refused, "a second restore gives {second:?}");

    let mut first = Vec::new();
    let info = backup::from_directory(&directory, &mut first).unwrap();
    assert_eq!(verify(&first[..]).unwrap(), info);
    assert_eq!(backup::inspect_directory(&directory).unwrap(), info);
    assert!(entries(&first).starts_with(&entries(original)), "a restore changes the entries");

    let mut continued = Vec::new();
    backup::from_directory_with_base(&directory, &first[..], &mut continued).unwrap();
    assert_eq!(entries(&continued), entries(&first));

    let mut last = Vec::new();
    backup::from_stale_directory(&directory, &mut last).unwrap();
    assert_eq!(entries(&last), entries(&first));
}
