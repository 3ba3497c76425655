//! Work for which the log must not wait.
//!
//! # Invariants
//!
//! - **Only segments that a durable snapshot replaces are deleted.** The log raises [`Progress::oldest`] after the snapshot
//!   has its name, and never beyond the segment with its last synced batch.
//! - **The files of a former member stay while they may be the last copy.** They go when the cluster has promoted its
//!   successor, which then has all committed entries. The files of another cluster stay for good.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::error::WriteError;
use super::files::{DiskSpace, File, Files};
use super::identity::IDENTITY;
use super::names::{MemberFiles, Name};
use super::notes::{Note, Notes};
use super::recovery;
use super::segment::{Segment, Spare};
use crate::id::{ClusterId, MemberId};

/// Writes the notes, notices deleted files, deletes obsolete ones, and allocates the next segment.
#[derive(Debug)]
pub(crate) struct Upkeep<F: Files> {
    files: MemberFiles<F>,
    identity: F::File,
    notes: Notes<F>,
    shared: Arc<Shared<F>>,
    /// The oldest segment that may exist.
    oldest: u64,
    /// The former members whose files wait for the promotion.
    former: BTreeSet<MemberId>,
}

/// The state that the log shares with its upkeep.
#[derive(Debug)]
pub(super) struct Shared<F: Files> {
    /// Locked during the allocation. The log needs it only when a segment is full.
    pub spare: Mutex<Spare<F>>,
    /// Never locked during I/O.
    pub progress: Mutex<Progress<F>>,
}

#[derive(Clone, Debug)]
pub(super) struct Progress<F: Files> {
    pub note: Note,
    /// The segment with the last synced batch.
    pub segment: Arc<Segment<F>>,
    /// The oldest segment that the log needs.
    pub oldest: u64,
    /// The cluster that has committed the promotion of this member.
    pub promoted_in: Option<ClusterId>,
}

impl<F: Files> Upkeep<F> {
    pub(super) fn open(
        files: MemberFiles<F>,
        shared: Arc<Shared<F>>,
        former: BTreeSet<MemberId>,
    ) -> io::Result<Self> {
        let oldest = shared.progress.lock().oldest;
        files.remove_if(|name| matches!(name, Name::Segment(number) if number < oldest))?;
        let identity = files.directory.open(IDENTITY)?;
        let notes = Notes::open(&files)?;
        Ok(Self { files, identity, notes, shared, oldest, former })
    }

    /// Does a part of the work. Returns whether there is more to do now.
    ///
    /// Call this within 100 ms after a write, and each second.
    pub(crate) fn run(&mut self) -> Result<bool, WriteError> {
        let progress = self.shared.progress.lock().clone();
        // The note comes first: it tells the next process that a deleted segment had batches.
        let noted = self.write_note().map_err(WriteError::from);
        self.check_in_place(&self.identity, IDENTITY)?;
        let Segment { number, file, .. } = &*progress.segment;
        self.check_in_place(file, &Name::Segment(*number).of(self.files.member))?;
        // Deleting files can make room for a note that has to be retried.
        if !matches!(noted, Err(WriteError::Failed(_))) {
            let has_deleted = self.delete_next(&progress)?;
            if has_deleted {
                return Ok(true);
            }
        }
        noted?;
        self.shared.spare.lock().allocate(0)?;
        Ok(false)
    }

    pub(crate) fn disk_space(&self) -> Option<DiskSpace> {
        self.files.directory.disk_space()
    }

    pub(super) fn write_note(&mut self) -> io::Result<()> {
        let note = self.shared.progress.lock().note;
        self.notes.write(note)
    }

    fn check_in_place(&self, file: &F::File, name: &str) -> io::Result<()> {
        if file.is_in_place()? { Ok(()) } else { Err(self.files.displaced(name)) }
    }

    /// Deletes an old segment, or the files of a former member. Returns `false` if there are none.
    fn delete_next(&mut self, progress: &Progress<F>) -> io::Result<bool> {
        if self.oldest < progress.oldest {
            assert!(self.oldest < progress.segment.number, "the log still writes this segment");
            self.files.remove(Name::Segment(self.oldest))?;
            self.oldest += 1;
            return Ok(true);
        }
        let Some(own) = progress.promoted_in else { return Ok(false) };
        let Some(&id) = self.former.first() else { return Ok(false) };
        let files = MemberFiles::new(&self.files.directory, id);
        if recovery::find_cluster(&files)?.is_none_or(|cluster| cluster == own) {
            files.remove_if(|_| true)?;
        }
        self.former.remove(&id);
        Ok(true)
    }
}
