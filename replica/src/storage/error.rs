//! What can go wrong in a data folder.

use std::io;
use std::path::PathBuf;

use raft_cluster::Pid;

/// Why a data folder cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("another process uses the data folder {}", .0.display())]
    InUse(PathBuf),
    #[error("{} belongs to server {found}, not to server {expected}", path.display())]
    OtherServer { path: PathBuf, found: Pid, expected: Pid },
    #[error(
        "it belongs to the cluster {found:?}, not to {expected:?}; if you have renamed the cluster, delete {}",
        path.display()
    )]
    OtherCluster { path: PathBuf, found: String, expected: String },
    #[error("{0}, and no other server has a copy. `raft_replica::salvage` reads what is left")]
    OnlyCopy(Damage),
    #[error("{} has format {version}, which this version of the library cannot read", path.display())]
    UnknownFormat { path: PathBuf, version: u32 },
    #[error("{0}. Replace this server: add it under a new pid, with an empty data folder")]
    Damaged(Damage),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A place in a file that is not as it was written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} is damaged or incomplete at byte {offset}", path.display())]
pub(crate) struct Damage {
    pub path: PathBuf,
    pub offset: u64,
}

impl From<Damage> for OpenError {
    fn from(damage: Damage) -> Self {
        Self::Damaged(damage)
    }
}

impl From<Damage> for io::Error {
    fn from(damage: Damage) -> Self {
        Self::new(io::ErrorKind::InvalidData, damage)
    }
}

/// Why a batch was not written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    /// Nothing was written, and a later attempt can succeed. Most often the disk is full.
    #[error("the log cannot grow: {0}")]
    NoRoom(io::Error),
    /// The batch may be on the disk, or not. The storage cannot be used any more.
    #[error("the log cannot be written: {0}")]
    Failed(io::Error),
}

impl WriteError {
    pub(super) fn into_io(self) -> io::Error {
        match self {
            Self::NoRoom(error) | Self::Failed(error) => error,
        }
    }
}
