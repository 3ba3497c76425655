//! Divides a backup into the part that a restore keeps, and the part that it drops.
//!
//! # Invariant
//!
//! **The new cluster never applies a dropped command that has a request id.** Clients retry such
//! commands, and one of them may be the very mistake that the restore is meant to undo. To prevent
//! that, the new cluster raises its *request floor* to the greatest dropped id. It refuses every id
//! at or below the floor, unless the id is in its table of request ids. Retries of kept commands
//! are not affected, because their ids are still in that table.
//!
//! The invariant has one exception, for ids with a timestamp in the future: see [`Cutter::refuse`].

use std::ops::RangeInclusive;

use super::BackupError;
use super::validator::CheckedEntry;
use crate::RequestId;
use crate::entry::LogEntry;
use crate::id::Index;
use crate::machine::{SnapshotHeader, is_from_the_future};
use crate::timestamp::Timestamp;

/// How much of a backup a restore keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Extent {
    #[default]
    Everything,
    /// Keeps the snapshot, and the entries before this `Entry::index`.
    Before(u64),
    /// Keeps neither the snapshot nor any entry.
    NoState,
}

/// Describes the point at which the kept part of a backup ends. The new cluster continues from
/// there.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cut {
    /// The log index of the last entry that is kept.
    pub last_kept: Index,
    /// The version of the cluster at that index.
    pub version: u32,
    /// The new cluster must refuse all unknown request ids up to this one, because their commands
    /// may have been dropped.
    pub request_floor: Option<RequestId>,
}

/// Decides which entries of a backup a restore keeps. The caller must pass in every entry, in log
/// order.
#[derive(Debug)]
pub(super) struct Cutter {
    extent: Extent,
    /// The time of the new cluster's first entry.
    now: Timestamp,
    /// The range of `Entry::index` values in the entries that were passed to `keep` so far. It is
    /// empty at first.
    seen: RangeInclusive<u64>,
    is_dropping: bool,
    cut: Cut,
}

impl Cutter {
    /// Creates a cutter for the entries that follow `snapshot`.
    pub(super) fn new(extent: Extent, snapshot: &SnapshotHeader, now: Timestamp) -> Self {
        let index = snapshot.entry_index(snapshot.last.index);
        let cut = Cut {
            last_kept: snapshot.last.index,
            version: snapshot.sessions.version(),
            request_floor: None,
        };
        let mut cutter = Self { extent, now, seen: index + 1..=index, is_dropping: false, cut };
        if extent == Extent::NoState {
            cutter.is_dropping = true;
            cutter.cut.last_kept = Index::ZERO;
            cutter.refuse(snapshot.greatest_request_id());
        }
        cutter
    }

    /// Returns the part of the entry `next` that the restore keeps: all of it, only its first
    /// commands, or nothing.
    pub(super) fn keep(&mut self, next: CheckedEntry) -> Option<LogEntry> {
        self.seen = *self.seen.start()..=*next.indexes.end();
        let width = next.indexes.clone().count();
        let kept_width = match self.extent {
            _ if self.is_dropping => 0,
            Extent::Before(index) if next.indexes.contains(&index) => {
                (*next.indexes.start()..index).count()
            }
            _ => width,
        };
        let kept = if kept_width < width {
            self.drop_rest(&next, kept_width);
            // Keep the commands before the cut, because clients may already have received responses
            // to them. Truncating the entry does not violate Log Matching: the restored server
            // compacts it into a snapshot before adding a member, so it is never replicated.
            next.entry.beginning(kept_width)
        } else {
            Some(next.entry)
        };
        if let Some(kept) = &kept {
            self.cut.last_kept = kept.id.index;
        }
        // The new cluster takes the version of the last kept entry. A restore without state keeps
        // no entry, and takes the version at the end of the backup, because the new program is a
        // successor of the latest one.
        if kept.is_some() || self.extent == Extent::NoState {
            self.cut.version = next.version;
        }
        kept
    }

    pub(super) fn finish(self) -> Result<Cut, BackupError> {
        match self.extent {
            Extent::Before(index) if index < *self.seen.start() => {
                Err(BackupError::InSnapshot { index, first: *self.seen.start() })
            }
            Extent::Before(index) if !self.is_dropping => {
                Err(BackupError::NoSuchEntry { index, last: *self.seen.end() })
            }
            _ => Ok(self.cut),
        }
    }

    /// Drops all but the first `kept_width` commands of an entry, and raises the request floor to
    /// cover the dropped commands.
    fn drop_rest(&mut self, checked: &CheckedEntry, kept_width: usize) {
        self.is_dropping = true;
        // Include the commands that the old cluster refused. A client that received `NotUpgraded`
        // was promised that its command will never be applied.
        for item in checked.items().skip(kept_width) {
            self.refuse(item.request_id());
        }
        if let Some(earlier_restore) = checked.entry.origin() {
            self.refuse(earlier_restore.request_floor);
        }
    }

    /// Raises the request floor to `id`, so that the new cluster refuses that id.
    ///
    /// If the id's timestamp is in the future, the floor is raised only to the current time.
    /// Otherwise a single client with a wrong clock could make the new cluster refuse all ids for
    /// years.
    fn refuse(&mut self, id: Option<RequestId>) {
        let Some(id) = id else { return };
        let present = RequestId::first_at(self.now.since_epoch());
        let floor = if is_from_the_future(id, self.now) { present } else { id };
        self.cut.request_floor = self.cut.request_floor.max(Some(floor));
    }
}
