//! The file of a database, and its current checkpoint.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::tree::{PageMap, Position};
use super::volume::{View, Volume};
use crate::id::{LogId, SnapshotId};
use crate::storage::files::File;
use crate::storage::{PendingTrim, record};

/// The library's part of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// The last entry that was applied to the database.
    pub last: LogId,
    /// The encoded header of a snapshot at that entry.
    pub header: Vec<u8>,
}

/// A database file of a member. It does not keep the directory locked.
#[derive(Debug)]
pub(crate) struct DatabaseFile {
    /// The position at which the member created or received this file. It is part of the name.
    origin: LogId,
    volume: Arc<Volume>,
    /// This is locked during a checkpoint, so a view always contains the checkpoint that it names.
    checkpoint: Mutex<SnapshotId>,
    /// The reads that may have begun before that checkpoint. They are over once nothing refers to these tickets.
    earlier_reads: Mutex<Vec<Weak<()>>>,
    /// How much the commit of that checkpoint wrote.
    commit_bytes: AtomicU64,
    /// A random number of this process.
    seed: u64,
    is_in_use: AtomicBool,
    /// Where the scrub continues, or `None` until this process reads the bookmark.
    scrub: Mutex<Option<Position>>,
    /// The slice of the file that leaves the page cache next. It starts at random, so that restarts neglect no slice.
    next_slice: AtomicU64,
}

impl DatabaseFile {
    pub(crate) fn new(origin: LogId, volume: Arc<Volume>, id: SnapshotId, seed: u64) -> Self {
        Self {
            origin,
            volume,
            checkpoint: Mutex::new(id),
            earlier_reads: Mutex::default(),
            commit_bytes: AtomicU64::new(0),
            seed,
            is_in_use: AtomicBool::new(false),
            scrub: Mutex::default(),
            next_slice: AtomicU64::new(seed),
        }
    }

    pub(crate) fn origin(&self) -> LogId {
        self.origin
    }

    pub(crate) fn volume(&self) -> &Arc<Volume> {
        &self.volume
    }

    pub(crate) fn checkpoint(&self) -> SnapshotId {
        *self.checkpoint.lock()
    }

    /// Returns whether the state machine has begun to use this file.
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_in_use.load(Ordering::Acquire)
    }

    pub(crate) fn set_in_use(&self) {
        self.is_in_use.store(true, Ordering::Release);
    }

    /// Returns how much was written since the checkpoint. Call this in the thread that takes checkpoints.
    pub(crate) fn changed_bytes(&self) -> u64 {
        self.volume.written_bytes() - self.commit_bytes.load(Ordering::Relaxed)
    }

    /// Runs the commit of a checkpoint, and returns its id. The closure returns the reads that began before it.
    pub(crate) fn advance(
        &self,
        last: LogId,
        commit: impl FnOnce() -> io::Result<Vec<Weak<()>>>,
    ) -> io::Result<SnapshotId> {
        let mut id = self.checkpoint.lock();
        self.volume.forget_writes();
        // After a failure, the file may contain either checkpoint.
        *self.earlier_reads.lock() = commit().inspect_err(|error| self.volume.fence(error))?;
        self.commit_bytes.store(self.volume.written_bytes(), Ordering::Relaxed);
        let previous = id.nonce.unwrap_or_default();
        let nonce = xxh3_64_with_seed(&previous.to_le_bytes(), self.seed);
        *id = SnapshotId { last, size: self.volume.length(), nonce: Some(nonce) };
        Ok(*id)
    }

    /// Records that the reads from before the checkpoint can no longer reach the file.
    pub(crate) fn forget_earlier_reads(&self) {
        self.earlier_reads.lock().clear();
    }

    /// Returns the current checkpoint, and a view of it.
    pub(crate) fn freeze(&self, side: Option<Box<dyn File>>) -> (SnapshotId, View) {
        let id = self.checkpoint.lock();
        (*id, self.volume.freeze(side))
    }

    /// Drops the next slice of the file from the page cache, which would hide corruption on the device from the scrub.
    ///
    /// Dropping the whole file would slow down commands and queries. Dropping only the pages that a step verifies would
    /// not work, because the kernel may cache them together with their neighbours.
    pub(super) fn drop_next_cached_slice(&self, bytes: u64) -> io::Result<()> {
        let number = self.next_slice.fetch_add(1, Ordering::Relaxed);
        self.volume.drop_cached_slice(number, bytes)
    }

    /// Returns where the scrub continues. It starts over if the bookmark is unusable.
    pub(super) fn scrub_position(&self) -> Position {
        let stored = || record::read(&self.volume.read_bookmark().ok()?, 0);
        self.scrub.lock().get_or_insert_with(|| stored().unwrap_or_default()).clone()
    }

    /// Records where the scrub continues, also for the next process.
    pub(super) fn set_scrub_position(&self, position: Position) {
        let bookmark = record::to_vec(&position, 0);
        if self.scrub.lock().replace(position.clone()) != Some(position) {
            // If this fails, for example on a full disk, the next process verifies some pages again.
            let _ = self.volume.write_bookmark(bookmark);
        }
    }

    /// Returns a step that turns the blocks which are free now into holes. Both steps fail with `ResourceBusy` if
    /// another attempt may succeed later.
    ///
    /// The present state, each later one, and all open reads and views use only pages of the checkpoint, and pages that
    /// are written after its commit begins. All other blocks are therefore free.
    pub(super) fn begin_trim(&self, side: Option<Box<dyn File>>) -> io::Result<PendingTrim> {
        let no_commit = self.checkpoint.lock();
        let has_earlier_read = self.earlier_reads.lock().iter().any(|read| read.strong_count() > 0);
        if has_earlier_read || self.volume.has_outdated_view() {
            return Err(io::Error::new(ErrorKind::ResourceBusy, "an old read still needs them"));
        }
        let view = self.volume.freeze(side);
        // These blocks were written between the commit and the freeze. The view knows the later ones.
        let mut needed = self.volume.written();
        drop(no_commit);

        let volume = Arc::clone(&self.volume);
        Ok(Box::new(move || {
            let result = volume.confirm(|| PageMap::new(&view)).and_then(|pages| {
                needed.extend(pages.blocks());
                view.discard_all_but(&needed)
            });
            match result {
                Err(error) if view.has_ended() => {
                    Err(io::Error::new(ErrorKind::ResourceBusy, error))
                }
                result => result,
            }
        }))
    }
}
