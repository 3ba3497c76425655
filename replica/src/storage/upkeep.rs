//! Work for which the log must not wait.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::batch::Header;
use super::files::Files;
use super::identity::Notes;
use super::segment::{self, Spare};

/// How many bytes of a new segment are written at once. The disk has to write them before a batch
/// of the log that comes at the same time.
const STEP: u64 = 1 << 20;

/// Notes which batch was synced, allocates the next segment, and deletes old ones.
///
/// A thread of its own calls [`run`](Self::run), at the latest 100 ms after a write.
#[derive(Debug)]
pub(crate) struct Upkeep<F: Files> {
    files: F,
    notes: Notes<F>,
    shared: Arc<Shared<F>>,
    /// The number of the last batch that was noted.
    noted: u64,
    /// The oldest segment that may exist.
    oldest: u64,
}

/// What the log shares with its upkeep.
#[derive(Debug)]
pub(super) struct Shared<F: Files> {
    /// Locked during each step of the allocation. The log needs it only when a segment is full.
    spare: Mutex<Spare<F>>,
    /// Locked for moments.
    progress: Mutex<Progress>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    /// The last batch that was synced.
    pub(super) synced: Header,
    /// The oldest segment that the log needs.
    pub(super) oldest: u64,
}

impl<F: Files> Shared<F> {
    pub(super) fn new(spare: Spare<F>, progress: Progress) -> Self {
        Self { spare: Mutex::new(spare), progress: Mutex::new(progress) }
    }

    pub(super) fn spare(&self) -> MutexGuard<'_, Spare<F>> {
        self.spare.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<F: Files> Upkeep<F> {
    pub(super) fn new(files: F, notes: Notes<F>, shared: Arc<Shared<F>>) -> Self {
        let oldest = shared.progress().oldest;
        Self { files, notes, shared, noted: 0, oldest }
    }

    /// Does a part of the work, which takes a few milliseconds. Returns whether there is more to do
    /// now.
    ///
    /// An error does not affect the log. Call this again after a second.
    pub(crate) fn run(&mut self) -> io::Result<bool> {
        let Progress { synced, oldest } = *self.shared.progress();
        if self.noted < synced.number {
            self.notes.note(synced)?;
            self.noted = synced.number;
        }
        if self.oldest < oldest {
            // If this fails, the next process of the server deletes the file.
            self.oldest += 1;
            self.files.remove(&segment::name(self.oldest - 1))?;
            return Ok(true);
        }
        let mut spare = self.shared.spare();
        if !spare.is_ready() {
            spare.grow(STEP.min(self.files.segment_size()))?;
        }
        Ok(!spare.is_ready())
    }
}
