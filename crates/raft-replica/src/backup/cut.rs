//! Divides a backup into the part that a restore keeps, and the part that it drops.
//!
//! # Invariant
//!
//! **The new cluster applies no dropped command with a request id.** Clients repeat such commands, and one of them may
//! be the reason for the cut. The new cluster therefore raises the floor of its request ids to the greatest dropped id.
//! Kept commands are not affected, because the table still contains their ids. The one exception is an id from the
//! future: see [`Cutter::refuse`].

use std::ops::RangeInclusive;

use super::BackupError;
use super::validator::CheckedEntry;
use crate::entry::LogEntry;
use crate::id::{Index, MachineKind};
use crate::machine::{SnapshotHeader, is_from_the_future};
use crate::request_id::RequestId;
use crate::timestamp::Timestamp;

/// How much of a backup a restore keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Extent {
    #[default]
    Everything,
    /// The entries before this `Entry::index`.
    Before(u64),
    /// Neither the snapshot nor any entry. The new cluster runs this kind of machine.
    NoState(MachineKind),
}

/// The result of a cut.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cut {
    /// The last index in the log that is kept.
    pub last_kept: Index,
    /// The version of the cluster at that index.
    pub version: u32,
    /// The greatest request id that the new cluster must refuse although its table lacks it.
    pub request_floor: Option<RequestId>,
}

/// Decides about each entry of a backup, in order.
#[derive(Debug)]
pub(super) struct Cutter {
    extent: Extent,
    /// The time of the new cluster's first entry.
    now: Timestamp,
    /// The values of `Entry::index` that were seen. The range is empty at first.
    seen: RangeInclusive<u64>,
    is_dropping: bool,
    cut: Cut,
}

impl Cutter {
    /// Begins after the snapshot that this header describes.
    pub(super) fn new(extent: Extent, snapshot: &SnapshotHeader, now: Timestamp) -> Self {
        let index = snapshot.entry_index(snapshot.last_applied());
        let cut = Cut {
            last_kept: snapshot.last.index,
            version: snapshot.sessions.version(),
            request_floor: None,
        };
        let mut cutter = Self { extent, now, seen: index + 1..=index, is_dropping: false, cut };
        if let Extent::NoState(_) = extent {
            cutter.is_dropping = true;
            cutter.cut.last_kept = Index::ZERO;
            cutter.refuse(snapshot.greatest_request_id());
        }
        cutter
    }

    /// Returns the part of the next entry that is kept.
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
            // The kept commands may have been answered. No other log will ever contain this shortened entry, because
            // the restored server replaces it by a snapshot before it adds a member.
            next.entry.beginning(kept_width)
        } else {
            Some(next.entry)
        };
        if let Some(kept) = &kept {
            self.cut.last_kept = kept.id.index;
        }
        // The program that takes over from an empty state succeeds the latest one.
        if kept.is_some() || matches!(self.extent, Extent::NoState(_)) {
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

    /// Drops an entry, apart from its first `kept_width` commands.
    fn drop_rest(&mut self, checked: &CheckedEntry, kept_width: usize) {
        self.is_dropping = true;
        // The ids of refused commands count too: `NotUpgraded` has promised that its command is never applied.
        for item in checked.items().skip(kept_width) {
            self.refuse(item.request_id());
        }
        if let Some(earlier_restore) = checked.entry.origin() {
            self.refuse(earlier_restore.request_floor);
        }
    }

    /// Raises the floor to an id. An id from the future raises it only to the present, because a single client with a wrong
    /// clock could otherwise make the new cluster refuse all ids for years.
    fn refuse(&mut self, id: Option<RequestId>) {
        let Some(id) = id else { return };
        let present = RequestId::first_at(self.now);
        let floor = if is_from_the_future(id, self.now) { present } else { id };
        self.cut.request_floor = self.cut.request_floor.max(Some(floor));
    }
}
