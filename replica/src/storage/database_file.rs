//! The file of a database, and the checkpoint that it has at present.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::files::File;
use super::volume::{View, Volume};
use crate::id::{LogId, SnapshotId};

/// The library's part of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// The last entry that the database has applied.
    pub last: LogId,
    /// The encoded header of a snapshot at that entry.
    pub header: Vec<u8>,
}

/// A database file of a member. It does not keep the directory locked.
#[derive(Debug)]
pub(crate) struct DatabaseFile {
    /// The position at which the member got this file. It is part of the name.
    origin: LogId,
    volume: Arc<Volume>,
    /// This is locked during a checkpoint, so a view always has the one that it names.
    checkpoint: Mutex<SnapshotId>,
    /// A random number of this process.
    seed: u64,
    is_in_use: AtomicBool,
}

impl DatabaseFile {
    pub(super) fn new(origin: LogId, volume: Arc<Volume>, id: SnapshotId, seed: u64) -> Self {
        Self { origin, volume, checkpoint: Mutex::new(id), seed, is_in_use: AtomicBool::new(false) }
    }

    pub(super) fn origin(&self) -> LogId {
        self.origin
    }

    pub(super) fn volume(&self) -> &Arc<Volume> {
        &self.volume
    }

    pub(super) fn checkpoint(&self) -> SnapshotId {
        *self.checkpoint.lock()
    }

    /// Returns whether the state machine has begun to use this file.
    pub(super) fn is_in_use(&self) -> bool {
        self.is_in_use.load(Ordering::Acquire)
    }

    pub(super) fn set_in_use(&self) {
        self.is_in_use.store(true, Ordering::Release);
    }

    /// Runs the commit of a checkpoint, and returns its id.
    pub(super) fn advance(
        &self,
        last: LogId,
        commit: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<SnapshotId> {
        let mut id = self.checkpoint.lock();
        // After a failure, the file may have either checkpoint.
        commit().inspect_err(|error| self.volume.fence(error))?;
        let previous = id.nonce.unwrap_or_default();
        let nonce = xxh3_64_with_seed(&previous.to_le_bytes(), self.seed);
        *id = SnapshotId { last, size: self.volume.size()?, nonce: Some(nonce) };
        Ok(*id)
    }

    /// Returns the present checkpoint, and a view of it.
    ///
    /// Two views of one checkpoint differ only in free blocks. So a transfer can continue with another view.
    pub(super) fn freeze(&self, side: Option<Box<dyn File>>) -> (SnapshotId, View) {
        let id = self.checkpoint.lock();
        (*id, self.volume.freeze(id.size, side))
    }
}
