//! The errors of a data directory.
//!
//! A failed write may be retried only if disk space or file descriptors ran out. Any other error is
//! fatal, because Linux reports a failed sync only once: a second sync could succeed even though
//! the data never reached the disk.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use raft_cluster::Pid;
use rustix::io::Errno;

/// How many times reading a file must fail with the same error before the file counts as corrupt.
/// In addition, a test write to another file must succeed after each attempt, so that a temporary
/// outage of the whole disk is not mistaken for corruption.
pub(crate) const READ_ATTEMPTS: usize = 3;

/// Why a data directory cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("another process uses the data directory {0}")]
    InUse(PathBuf),
    #[error(
        "{path} belongs to user {owner}, who could change the server's data, but the server runs as user {user}. Run \
         the server as that owner, give it the data directory with `chown -R {user}`, or choose another directory"
    )]
    OtherOwner { path: PathBuf, owner: u32, user: u32 },
    #[error("{path} belongs to server {found}, not to server {expected}")]
    OtherServer { path: PathBuf, found: Pid, expected: Pid },
    #[error(
        "it belongs to the cluster {found:?}, not to {expected:?}; if you have renamed the cluster, delete {path}"
    )]
    OtherCluster { path: PathBuf, found: String, expected: String },
    #[error(
        "{0}, and no other server has a copy. Use `raftctl backup` to save the data that is left"
    )]
    OnlyCopy(Corruption),
    #[error(
        "{0}. If this read error persists, move the data directory aside, and start the server with an empty one. It \
         then rejoins, provided that the other voters form a majority. Otherwise use `raftctl backup` to save the data \
         that is still readable"
    )]
    Unreadable(io::Error),
    #[error(
        "it has files of several clusters, and nothing shows which one is the latest. The names of the files begin \
         with the id of their member: {0}. Copy those of one cluster to an empty directory, and use that"
    )]
    SeveralClusters(String),
    #[error(
        "{path} has format {version}, which this version of the library cannot read; use the version that wrote it"
    )]
    UnknownFormat { path: PathBuf, version: u32 },
    #[error("{0} is not a file of this library; move it, or choose another data directory")]
    ForeignFile(PathBuf),
    #[error("{0} contains no data of a server; check the path")]
    Empty(PathBuf),
    #[error("the data directory is not empty: it has {0}")]
    NotEmpty(PathBuf),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A place in a file whose content differs from the bytes that were written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path} is missing, corrupt or incomplete at byte {offset}")]
pub(crate) struct Corruption {
    pub path: PathBuf,
    pub offset: u64,
}

impl From<Corruption> for io::Error {
    fn from(corruption: Corruption) -> Self {
        Self::new(ErrorKind::InvalidData, corruption)
    }
}

/// Why the log or its maintenance could not write.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    /// Space or file descriptors ran out. Nothing is lost, and a later attempt can succeed.
    #[error("the data directory cannot be written for now: {0}")]
    Retry(io::Error),
    /// The server must stop.
    #[error("the data directory cannot be written: {0}")]
    Failed(io::Error),
}

impl From<io::Error> for WriteError {
    fn from(error: io::Error) -> Self {
        if is_shortage(&error) { Self::Retry(error) } else { Self::Failed(error) }
    }
}

/// Returns whether space or file descriptors have run out.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
        || matches!(error_code(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Returns whether the error is `EIO` or `EBADMSG`, which indicate either a failing disk or
/// corruption. btrfs and ZFS report a flipped bit in this way, and ext4 and XFS do so for a wrong
/// checksum in their metadata.
pub(crate) fn is_disk_error(error: &io::Error) -> bool {
    matches!(error_code(error), Some(Errno::IO | Errno::BADMSG))
}

/// Returns the code that the operating system reported, even if a path was added to the error.
fn error_code(error: &io::Error) -> Option<Errno> {
    let Some(inner) = error.get_ref() else { return Errno::from_io_error(error) };
    error_code(&inner.downcast_ref::<PathError>()?.error)
}

#[derive(Debug, thiserror::Error)]
#[error("{path}: {error}")]
struct PathError {
    path: PathBuf,
    error: io::Error,
}

/// Adds a path to the message of an error.
pub(super) fn with_path<T>(path: &Path, result: Result<T, impl Into<io::Error>>) -> io::Result<T> {
    result.map_err(|error| {
        let error: io::Error = error.into();
        io::Error::new(error.kind(), PathError { path: path.into(), error })
    })
}

/// Turns the error for a missing file into `None`.
pub(crate) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Remembers an error, so that all later operations on the same object can fail with it. This
/// prevents a caller from ignoring the error and continuing.
#[derive(Debug, Default)]
pub(super) struct StickyError {
    error: Option<(ErrorKind, String)>,
}

impl StickyError {
    pub(super) fn set(&mut self, error: &io::Error) {
        // Store `Interrupted` as `Other`. `read_exact` and `write_all` retry after `Interrupted`,
        // so they would loop forever if every call returned that kind.
        let kind = match error.kind() {
            ErrorKind::Interrupted => ErrorKind::Other,
            kind => kind,
        };
        self.error = Some((kind, error.to_string()));
    }

    pub(super) fn check(&self) -> io::Result<()> {
        match &self.error {
            Some((kind, text)) => Err(io::Error::new(*kind, text.as_str())),
            None => Ok(()),
        }
    }

    /// Remembers the error of a result, and returns the result.
    pub(super) fn record<T>(&mut self, result: io::Result<T>) -> io::Result<T> {
        if let Err(error) = &result {
            self.set(error);
        }
        result
    }
}
