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

/// The data that the library stores in each checkpoint, next to the application's tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// The last entry that was applied to the database.
    pub last: LogId,
    /// The encoded header of a snapshot at that entry.
    pub header: Vec<u8>,
}

/// A database file of a member. Holding this value does not keep the data directory locked.
#[derive(Debug)]
pub(crate) struct DatabaseFile {
    /// The log position of the database when the member created or received this file. It is part of the file name.
    origin: LogId,
    volume: Arc<Volume>,
    /// The id of the current checkpoint. The lock is held while a new checkpoint is committed, so `freeze` always
    /// returns an id and a view that belong to the same checkpoint.
    checkpoint: Mutex<SnapshotId>,
    /// Tracks the read transactions that may have begun before the current checkpoint. Each such transaction holds a
    /// strong reference to one of these tickets, so all of them have ended once no ticket can be upgraded.
    earlier_reads: Mutex<Vec<Weak<()>>>,
    /// The number of bytes that were written while the current checkpoint was being committed.
    commit_bytes: AtomicU64,
    /// A random number that is chosen once per process. It is used to derive the ids of new checkpoints.
    seed: u64,
    is_in_use: AtomicBool,
    /// The position at which the scrub (the background check for corruption) continues. This is `None` until the
    /// position is first loaded from the bookmark block of the file.
    scrub: Mutex<Option<Position>>,
    /// The number of the slice of the file that the scrub drops from the page cache next. It starts at a random value.
    /// If it started at 0, a server that restarts often would never reach the later slices.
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

    /// Returns how many bytes of the file were written since the last checkpoint. Only the thread that takes
    /// checkpoints may call this, because the counters are inconsistent while a checkpoint is in progress.
    pub(crate) fn changed_bytes(&self) -> u64 {
        self.volume.written_bytes() - self.commit_bytes.load(Ordering::Relaxed)
    }

    /// Takes a checkpoint at the entry `last`, and returns the checkpoint's id. The closure `commit` must perform the
    /// durable commit, and return the tickets of the read transactions that may have begun before that commit.
    pub(crate) fn advance(
        &self,
        last: LogId,
        commit: impl FnOnce() -> io::Result<Vec<Weak<()>>>,
    ) -> io::Result<SnapshotId> {
        let mut id = self.checkpoint.lock();
        self.volume.forget_writes();
        // A failed commit raises the fence, because the file may then contain either the old or the new checkpoint.
        *self.earlier_reads.lock() = commit().inspect_err(|error| self.volume.fence(error))?;
        self.commit_bytes.store(self.volume.written_bytes(), Ordering::Relaxed);
        let previous = id.nonce.unwrap_or_default();
        let nonce = xxh3_64_with_seed(&previous.to_le_bytes(), self.seed);
        *id = SnapshotId { last, size: self.volume.length(), nonce: Some(nonce) };
        Ok(*id)
    }

    /// Stops tracking the read transactions that began before the current checkpoint. Call this after their access to
    /// the file has been revoked, so that they no longer block a trim.
    pub(crate) fn forget_earlier_reads(&self) {
        self.earlier_reads.lock().clear();
    }

    /// Returns the current checkpoint, and a view of it.
    pub(crate) fn freeze(&self, side: Option<Box<dyn File>>) -> (SnapshotId, View) {
        let id = self.checkpoint.lock();
        (*id, self.volume.freeze(side))
    }

    /// Drops the next slice of the file from the page cache. The scrub needs this, because reading a cached page would
    /// not reveal corruption on the device.
    ///
    /// Dropping the whole file at once would slow down commands and queries. Dropping only the pages that the scrub is
    /// about to verify would not work, because the kernel may cache a page in one unit with its neighbours, and evicts
    /// only whole units.
    pub(super) fn drop_next_cached_slice(&self, bytes: u64) -> io::Result<()> {
        let number = self.next_slice.fetch_add(1, Ordering::Relaxed);
        self.volume.drop_cached_slice(number, bytes)
    }

    /// Returns the position at which the scrub continues. The first call loads the position from the file's bookmark
    /// block, and returns the start of the database if that block is unusable.
    pub(super) fn scrub_position(&self) -> Position {
        let stored = || record::read(&self.volume.read_bookmark().ok()?, 0);
        self.scrub.lock().get_or_insert_with(|| stored().unwrap_or_default()).clone()
    }

    /// Records the position at which the scrub continues. The position is also written to the file, so that the scrub
    /// can resume there after a restart.
    pub(super) fn set_scrub_position(&self, position: Position) {
        let bookmark = record::to_vec(&position, 0);
        if self.scrub.lock().replace(position.clone()) != Some(position) {
            // Ignore a failed write, for example on a full disk. The only consequence is that the scrub verifies some
            // pages a second time after a restart.
            let _ = self.volume.write_bookmark(bookmark);
        }
    }

    /// Begins a trim, and returns a closure that does the slow part: turning the blocks that are free now into holes.
    /// This function and the closure both fail with `ResourceBusy` if a later attempt may succeed.
    ///
    /// The trim keeps the pages of the current checkpoint, and all blocks that were written since the commit of that
    /// checkpoint began. No other block can be in use, provided that no read or view from before the checkpoint is
    /// still open. This function checks that condition first.
    pub(super) fn begin_trim(&self, side: Option<Box<dyn File>>) -> io::Result<PendingTrim> {
        let no_commit = self.checkpoint.lock();
        let has_earlier_read = self.earlier_reads.lock().iter().any(|read| read.strong_count() > 0);
        if has_earlier_read || self.volume.has_outdated_view() {
            return Err(io::Error::new(ErrorKind::ResourceBusy, "an old read still needs them"));
        }
        let view = self.volume.freeze(side);
        // Keep the blocks that were written between the start of the last commit and the freeze. The view itself tracks
        // the blocks that are written after the freeze.
        let mut needed = self.volume.written();
        drop(no_commit);

        let volume = Arc::clone(&self.volume);
        Ok(Box::new(move || {
            let result = volume.run_until_closed(|| {
                let pages = volume.confirm(|| PageMap::new(&view))?;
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
