//! The two ends of a transfer. They hide whether it carries the file of a snapshot or the checkpoint of a database.

use std::io::{self, ErrorKind};

use bytes::Bytes;

use super::{IncomingSnapshot, SnapshotFile, Snapshots};
use crate::disk::checkpoints::{Checkpoints, FrozenCheckpoint, IncomingDatabase};
use crate::encoding::{decode, encode};
use crate::id::SnapshotId;
use crate::storage::files::Files;

/// A snapshot that is being sent. It stays readable when another one replaces it.
#[derive(Debug)]
pub(crate) enum Outgoing<F: Files> {
    File(SnapshotFile<F>),
    Checkpoint(FrozenCheckpoint),
}

impl<F: Files> Outgoing<F> {
    /// Fails with `NotFound` only if a later snapshot has replaced this one.
    pub(crate) fn open(snapshots: &Snapshots<F>, id: SnapshotId) -> io::Result<Self> {
        match snapshots.checkpoints() {
            // The file may also have been deleted.
            None => snapshots.open_file(id).map(Self::File).map_err(io::Error::other),
            Some(checkpoints) => checkpoints.freeze(id).map(Self::Checkpoint),
        }
    }

    pub(crate) fn id(&self) -> SnapshotId {
        match self {
            Self::File(file) => file.id(),
            Self::Checkpoint(checkpoint) => checkpoint.id(),
        }
    }

    /// Returns the data of a chunk: the bytes of a file, or the encoded piece of a database.
    pub(crate) fn read_chunk(&self, offset: u64, length: u64) -> io::Result<Bytes> {
        match self {
            Self::File(file) => file.read_chunk(offset, length),
            Self::Checkpoint(checkpoint) => {
                let mut data = Vec::new();
                encode(&checkpoint.read(offset, length)?, &mut data);
                Ok(data.into())
            }
        }
    }
}

/// A snapshot that is being received. After an I/O error, open it again.
#[derive(Debug)]
pub(crate) enum Incoming<F: Files> {
    File(IncomingSnapshot<F>),
    Database(IncomingDatabase, Checkpoints<F>),
}

impl<F: Files> Incoming<F> {
    /// Begins to receive a snapshot, or continues an earlier attempt.
    pub(crate) fn open(snapshots: &Snapshots<F>, id: SnapshotId) -> io::Result<Self> {
        match snapshots.checkpoints() {
            None if !id.is_checkpoint() => snapshots.receive(id).map(Self::File),
            Some(checkpoints) if id.is_checkpoint() => {
                Ok(Self::Database(checkpoints.receive(id)?, checkpoints.clone()))
            }
            None | Some(_) => {
                let text = "only one of the leader and this server has a machine on disk; start the same program on both";
                Err(io::Error::new(ErrorKind::Unsupported, text))
            }
        }
    }

    pub(crate) fn id(&self) -> SnapshotId {
        match self {
            Self::File(file) => file.id(),
            Self::Database(database, _) => database.id(),
        }
    }

    /// Returns how many bytes this server has.
    pub(crate) fn received(&self) -> u64 {
        match self {
            Self::File(file) => file.received(),
            Self::Database(database, _) => database.received(),
        }
    }

    /// Returns whether the file still exists. A newer snapshot of this server deletes it.
    pub(crate) fn is_in_place(&self) -> io::Result<bool> {
        match self {
            Self::File(file) => file.is_in_place(),
            Self::Database(database, _) => database.is_in_place(),
        }
    }

    /// Writes the new bytes of a chunk, unless it would leave a gap. An empty chunk only asks for the progress.
    pub(crate) fn write_chunk(&mut self, offset: u64, data: &Bytes) -> io::Result<()> {
        match self {
            _ if data.is_empty() => Ok(()),
            Self::File(file) => {
                // After a retransmission, the chunk may begin with bytes that the file has.
                let known = file.received().checked_sub(offset);
                match known.and_then(|known| data.get(usize::try_from(known).ok()?..)) {
                    Some(new @ [_, ..]) => file.write(new),
                    _ => Ok(()),
                }
            }
            Self::Database(database, _) => {
                database.write(offset, &decode(data).map_err(io::Error::other)?)
            }
        }
    }

    /// Verifies the snapshot, and makes it durable.
    ///
    /// Fails with `InvalidData` if it is corrupt. The next attempt then begins at its start.
    pub(crate) fn finish(self) -> io::Result<()> {
        match self {
            Self::File(file) => file.finish(),
            Self::Database(database, checkpoints) => checkpoints.finish(database),
        }
    }
}
