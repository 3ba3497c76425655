//! The errors of backups.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use raft_cluster::Pid;

use crate::membership::VoterFieldError;
use crate::position::LogPosition;
use crate::storage::OpenError;

/// The error returned when a backup cannot be written, verified or restored.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The backup cannot be read.
    #[error("cannot read the backup: {0}")]
    Read(io::Error),
    /// The backup cannot be written.
    #[error("cannot write the backup: {0}")]
    Write(io::Error),
    /// The data does not begin like a backup.
    #[error("the file is not a backup, or its beginning is corrupt")]
    NotABackup,
    /// Another version of the library wrote the backup. The value is its format version.
    #[error(
        "the backup has format {0}, which this version of the library cannot read; use the version that wrote it"
    )]
    UnknownFormat(u32),
    /// The backup is corrupt or truncated after this many bytes.
    #[error("the backup is corrupt or truncated after byte {0}; use another copy")]
    Corrupt(u64),
    /// The checksums are correct, but no server could start from the content, for this reason.
    #[error("the backup has correct checksums, but {0}; use another backup")]
    Invalid(&'static str),
    /// The last entry of the backup is this far ahead of the wall clock. See
    /// [`RestoreTime`](super::RestoreTime).
    #[error(
        "the backup is {} s in the future; check the clock of this machine. If it is right, restore with \
         `--reset-time` to continue at this clock, or with `--keep-time` to continue at the time of the backup",
        .0.as_secs()
    )]
    InTheFuture(Duration),
    /// The entry that was passed to [`before`](super::RestoreOptions::before) cannot be dropped,
    /// because the backup's snapshot already includes its effects.
    #[error(
        "the snapshot in the backup already includes entry {index}; use an earlier backup, or an index of at least {first}"
    )]
    #[non_exhaustive]
    InSnapshot {
        /// The requested index.
        index: u64,
        /// The first index after the snapshot.
        first: u64,
    },
    /// The backup does not contain the entry that was passed to
    /// [`before`](super::RestoreOptions::before). The backup may therefore also lack some of the
    /// commands that precede that entry.
    #[error(
        "the backup has no entry {index}, and ends at {last}; check the index, or back up a server that has this entry"
    )]
    #[non_exhaustive]
    NoSuchEntry {
        /// The requested index.
        index: u64,
        /// The index of the last entry.
        last: u64,
    },
    /// The *base*, an earlier backup that the new one should continue, is unreadable or invalid.
    #[error("cannot use the base: {0}")]
    Base(Box<BackupError>),
    /// The earlier backup that the new one should continue comes from another cluster. Each restore
    /// starts a new cluster, so a backup from before a restore causes this error too.
    #[error(
        "the base backup comes from another cluster, or from before a restore; use a backup of this cluster"
    )]
    OtherCluster,
    /// The earlier backup that the new one should continue is too old: the server no longer stores
    /// the entries that follow it.
    #[error(
        "the history of this server goes back only to index {oldest}, but the base backup ends before that; use a \
         later base, or try another server"
    )]
    #[non_exhaustive]
    Gap {
        /// The base is usable only if its committed entries reach at least this
        /// [`index`](super::BackupInfo::index).
        oldest: LogPosition,
    },
    /// The earlier backup that the new one should continue contains entries that the server has not
    /// received, and that may be committed.
    #[error(
        "this server lacks entries that the base backup contains; back up a server that is up to date"
    )]
    BehindBase,
    /// Another process uses this data directory.
    #[error("the data directory {0} is in use; stop its server first")]
    InUse(PathBuf),
    /// The directory to restore into is not empty: it contains this file.
    #[error(
        "the data directory is not empty: it has {0}; move the directory aside, or choose another one"
    )]
    NotEmpty(PathBuf),
    /// The data directory cannot be read or written, for example because its disk is full.
    #[error("cannot use the data directory: {0}")]
    Directory(io::Error),
    /// The data directory contains no readable snapshot or entry, for this reason.
    #[error("there is nothing to back up: {0}; try another server")]
    NoData(String),
    /// The data directory no longer belongs to a member of its cluster, for the given reason, so
    /// its data may be far out of date. `raftctl backup --allow-stale` backs it up anyway.
    #[error(
        "the data may be stale: {0}; back up another server, or use `raftctl backup --allow-stale` if none is left"
    )]
    Stale(String),
    /// The first server of a new cluster must be a voter.
    #[error("the configuration does not list server {0} as a voter; restore on a voter")]
    NotAVoter(Pid),
    /// The configuration does not say clearly whether a server is a voter.
    #[error(transparent)]
    VoterField(#[from] VoterFieldError),
    /// The old cluster revoked a key of this server.
    #[error("the old cluster has revoked a key of server {0}; generate a new one")]
    KeyRevoked(Pid),
    /// The operating system failed to provide a random number.
    #[error("cannot choose the id of the new cluster: {0}")]
    Random(io::Error),
    /// No leader confirmed in time that this server stores every answered command.
    #[error(
        "no leader has confirmed that this server is up to date; if the majority is lost, stop the server and back up \
         its data directory"
    )]
    TimedOut,
    /// The server has stopped.
    #[error("the server has stopped; back up its data directory")]
    Stopped,
}

impl From<OpenError> for BackupError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::InUse(path) => Self::InUse(path),
            OpenError::NotEmpty(path) => Self::NotEmpty(path),
            OpenError::Io(error) => Self::Directory(error),
            error => Self::Directory(io::Error::other(error)),
        }
    }
}

impl BackupError {
    /// Wraps this error to show that it concerns the base (the earlier backup that is being
    /// extended), rather than the backup that is being written.
    pub(super) fn in_base(self) -> Self {
        Self::Base(Box::new(self))
    }

    /// Returns whether this error could mean that the server's snapshot is corrupt. If so, a
    /// running server verifies the snapshot.
    pub(crate) fn suggests_corruption(&self) -> bool {
        matches!(self, Self::Directory(_))
    }
}
