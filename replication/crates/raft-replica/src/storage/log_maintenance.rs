//! Background work for the log, which runs on its own thread so that it never delays a write.
//!
//! # Invariants
//!
//! - **A segment is deleted only if a durable snapshot covers its entries.** The log raises
//!   [`LogProgress::oldest`] only after the snapshot has its final name, and never beyond the
//!   segment with the last synced batch. Segments are deleted oldest first, and only as many as the
//!   [`Retention`] demands.
//! - **The files of a former member are kept as long as they may hold the last copy of an entry.**
//!   They are deleted once the cluster has promoted the new member, which by then stores all
//!   committed entries. Files that belong to another cluster are never deleted.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::error::{WriteError, is_disk_error};
use super::files::{DiskSpace, File, Files};
use super::identity::IDENTITY;
use super::log::history::Retention;
use super::log::notes::{Note, Notes};
use super::log::segment::{Segment, Spare};
use super::names::{MemberFiles, Name};
use super::recovery;
use crate::id::{ClusterId, MemberId};

/// Updates the notes file (which records how far the log was synced), detects files that were
/// deleted from outside, deletes obsolete files, and preallocates the next segment.
#[derive(Debug)]
pub(crate) struct LogMaintenance<F: Files> {
    files: MemberFiles<F>,
    identity: F::File,
    notes: Notes<F>,
    shared: Arc<SharedLog<F>>,
    /// The segments that the log no longer needs, the oldest first.
    released: VecDeque<Released>,
    /// The number of the oldest segment that has not been added to `released` yet.
    oldest_needed: u64,
    /// The former members whose files are kept until the current member is promoted.
    former: BTreeSet<MemberId>,
    unreadable: UnreadableMembers,
}

/// The former members of this server whose files could not be read. Files of another cluster must
/// never be deleted, so the maintenance keeps these files until it can read which cluster they
/// belong to.
///
/// The read errors may be temporary, so the maintenance retries. It doubles the pause after each
/// attempt, because an attempt may read a whole log from a failing disk.
#[derive(Debug, Default)]
struct UnreadableMembers {
    members: BTreeSet<MemberId>,
    /// How many runs of the maintenance have found `members` non-empty. The members are retried in
    /// runs 1, 2, 4, 8 and so on.
    runs: u64,
}

impl UnreadableMembers {
    /// Counts one run of the maintenance. If a retry is due, removes all members from the set and
    /// returns them.
    fn poll_retry(&mut self) -> BTreeSet<MemberId> {
        if self.members.is_empty() {
            return BTreeSet::new();
        }
        self.runs += 1;
        if !self.runs.is_power_of_two() {
            return BTreeSet::new();
        }
        std::mem::take(&mut self.members)
    }
}

/// A measurement of the disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskUsage {
    /// The total and the free space, or `None` if the file system does not report them.
    pub space: Option<DiskSpace>,
    /// The size of the old segments, which the log maintenance deletes when their space is needed.
    pub history_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Released {
    number: u64,
    bytes: u64,
}

/// The state that the log shares with its maintenance.
#[derive(Debug)]
pub(crate) struct SharedLog<F: Files> {
    /// The preallocated next segment. The maintenance holds this lock for as long as the allocation
    /// takes. This rarely blocks the log, because the log takes the lock only when its current
    /// segment is full.
    pub spare: Mutex<Spare<F>>,
    /// How far the log has got. This lock is never held during I/O, so the maintenance cannot delay
    /// a write by holding it.
    pub progress: Mutex<LogProgress<F>>,
}

#[derive(Clone, Debug)]
pub(crate) struct LogProgress<F: Files> {
    pub note: Note,
    /// The segment with the last synced batch.
    pub segment: Arc<Segment<F>>,
    /// The oldest segment that the log needs.
    pub oldest: u64,
    pub retention: Retention,
    /// The cluster that promoted the current member, or `None` until that promotion is committed.
    /// Once this is set, the maintenance may delete the files of the former members that belonged
    /// to the same cluster.
    pub promoted_in: Option<ClusterId>,
}

impl<F: Files> LogMaintenance<F> {
    pub(super) fn open(
        files: MemberFiles<F>,
        shared: Arc<SharedLog<F>>,
        former: BTreeSet<MemberId>,
    ) -> io::Result<Self> {
        let oldest_needed = shared.progress.lock().oldest;
        let mut released = VecDeque::new();
        for name in files.list()? {
            match name {
                Name::Segment(number) if number < oldest_needed => {
                    released.push_back(Released::measure(&files, number));
                }
                _ => {}
            }
        }
        let identity = files.directory.open(IDENTITY)?;
        let notes = Notes::open(&files)?;
        Ok(Self {
            files,
            identity,
            notes,
            shared,
            released,
            oldest_needed,
            former,
            unreadable: UnreadableMembers::default(),
        })
    }

    /// Performs one step of maintenance. Returns `true` if more work may be waiting, in which case
    /// the caller should call again right away.
    ///
    /// The caller must also call this within 100 ms after each write to the log, and at least once
    /// per second.
    pub(crate) fn run(&mut self) -> Result<bool, WriteError> {
        let progress = self.shared.progress.lock().clone();
        // Update the notes file, which records how far the log is synced, before running the checks
        // below. Those checks stop the server if someone has deleted the current segment, and the
        // next process then needs an up-to-date notes file to detect that batches are missing.
        let noted = self.write_note().map_err(WriteError::from);
        self.check_in_place(&self.identity, IDENTITY)?;
        let Segment { number, file, .. } = &*progress.segment;
        self.check_in_place(file, &Name::Segment(*number).of(self.files.member))?;
        // Delete old files even if the notes file could not be written for lack of space, because
        // the deletion may free enough space for the next attempt.
        if !matches!(noted, Err(WriteError::Failed(_))) {
            let has_deleted = self.delete_next(&progress)?;
            if has_deleted {
                return Ok(true);
            }
        }
        self.former.extend(self.unreadable.poll_retry());
        noted?;
        self.shared.spare.lock().allocate(0)?;
        Ok(false)
    }

    pub(crate) fn measure(&self) -> DiskUsage {
        DiskUsage { space: self.files.directory.disk_space(), history_bytes: self.history_bytes() }
    }

    fn history_bytes(&self) -> u64 {
        self.released.iter().map(|segment| segment.bytes).sum()
    }

    pub(super) fn write_note(&mut self) -> io::Result<()> {
        let note = self.shared.progress.lock().note;
        self.notes.write(note)
    }

    fn check_in_place(&self, file: &F::File, name: &str) -> io::Result<()> {
        if file.is_in_place()? { Ok(()) } else { Err(self.files.displaced(name)) }
    }

    /// Deletes an old segment, or the files of a former member. Returns `false` if there is nothing
    /// to delete.
    fn delete_next(&mut self, progress: &LogProgress<F>) -> io::Result<bool> {
        while self.oldest_needed < progress.oldest {
            assert!(
                self.oldest_needed < progress.segment.number,
                "the log still writes this segment"
            );
            self.released.push_back(Released::measure(&self.files, self.oldest_needed));
            self.oldest_needed += 1;
        }
        if let Some(oldest) = self.surplus(progress.retention) {
            self.files.remove(Name::Segment(oldest))?;
            self.released.pop_front();
            return Ok(true);
        }
        let Some(own) = progress.promoted_in else { return Ok(false) };
        let Some(&id) = self.former.first() else { return Ok(false) };
        let files = MemberFiles::new(&self.files.directory, id);
        let is_obsolete = match recovery::find_cluster(&files) {
            Ok(cluster) => cluster.is_none_or(|cluster| cluster == own),
            // A read error hides which cluster the files belong to. Files of another cluster must
            // never be deleted, so keep these and try again in a later run.
            Err(error) if is_disk_error(&error) => {
                self.unreadable.members.insert(id);
                false
            }
            Err(error) => return Err(error),
        };
        if is_obsolete {
            files.remove_if(|_| true)?;
        }
        self.former.remove(&id);
        Ok(true)
    }

    /// Returns the number of the oldest released segment if the released segments together exceed
    /// the retention limit. That segment should be deleted next.
    fn surplus(&self, retention: Retention) -> Option<u64> {
        let oldest = self.released.front()?.number;
        let free_bytes = self.files.directory.disk_space().map(|space| space.free_bytes);
        (self.history_bytes() > retention.limit(free_bytes)).then_some(oldest)
    }
}

impl Released {
    fn measure(files: &MemberFiles<impl Files>, number: u64) -> Self {
        let size = files.open(Name::Segment(number)).and_then(|file| file.size());
        // If the size cannot be read, for example for lack of file descriptors, assume the usual
        // size, so that the segment can still be deleted. Count an empty file as one byte. Segments
        // are deleted only while their total size exceeds the retention limit, so a file of size 0
        // would survive even a limit of 0.
        let bytes = size.unwrap_or(files.directory.segment_size()).max(1);
        Self { number, bytes }
    }
}
