//! Checks that a server can start from the content of a backup. Correct checksums are not enough
//! for that, because they show only that the content has not changed since it was written.

use std::ops::RangeInclusive;

use super::BackupError;
use super::manifest::Manifest;
use crate::entry::{LogEntry, Payload};
use crate::id::{Index, Term};
use crate::machine::SnapshotHeader;
use crate::machine::item::Item;
use crate::membership::Origin;
use crate::timestamp::Timestamp;

/// The greatest term that a backup may contain. A server that joins the restored cluster starts at
/// term 0, and raises its term by at most 2³² per message. With this limit, it catches up within
/// about 256 messages.
const MAX_TERM: Term = Term(1 << 40);

/// The greatest index that a backup may contain. This is half of the greatest index that the
/// consensus module accepts, so the restored cluster has plenty of indexes left.
const MAX_INDEX: Index = Index(1 << 61);

/// The end of the year 9999. Later times cannot be written in RFC 3339.
const MAX_TIME: Timestamp = Timestamp(253_402_300_799_999_999);

/// Replays a backup as a server does at its start, but without the state machine.
#[derive(Debug, Default)]
pub(super) struct Validator {
    /// The library's state after the snapshot and the entries that were checked so far.
    state: SnapshotHeader,
}

/// An entry that has passed validation, with the information that replaying it produced.
#[derive(Debug)]
pub(super) struct CheckedEntry {
    pub entry: LogEntry,
    /// The values of `Entry::index` that the entry covers. A batch has one index for each command.
    pub indexes: RangeInclusive<u64>,
    /// Whether a server would apply the entry. This is false, for example, for a duplicate batch or
    /// one that is out of order.
    pub takes_effect: bool,
    /// The version of the cluster after the entry.
    pub version: u32,
}

impl CheckedEntry {
    /// Returns the items of a command batch, one for each index. For any other kind of entry, the
    /// iterator is empty.
    pub(super) fn items(&self) -> impl Iterator<Item = Item<'_>> {
        let batch = match &self.entry.payload {
            Payload::Command(command) => Some(command.body.commands()),
            _ => None,
        };
        batch.into_iter().flatten().map(Item::parse)
    }
}

impl Validator {
    /// Decodes and checks a snapshot's header, and returns a validator for the entries after that
    /// snapshot. `content` is the beginning of the snapshot, and must include the whole header.
    pub(super) fn after_snapshot(
        mut content: &[u8],
        manifest: &Manifest,
    ) -> Result<Self, BackupError> {
        let Ok(state) = SnapshotHeader::read(&mut content) else {
            return Err(BackupError::Invalid("the header of its snapshot cannot be decoded"));
        };
        require(Some(state.last) == manifest.snapshot, "its snapshot ends at the wrong entry")?;
        require(state.last.index > Index::ZERO, "its snapshot includes no entry")?;
        require(state.is_consistent(), "the sessions in its snapshot are inconsistent")?;
        let validator = Self { state };
        validator.check_state()?;
        Ok(validator)
    }

    /// Returns a validator that continues from `state`. The state is not checked, so it must come
    /// from another validator.
    pub(super) fn after(state: SnapshotHeader) -> Self {
        Self { state }
    }

    /// Returns the library's state before the next entry.
    pub(super) fn state(&self) -> &SnapshotHeader {
        &self.state
    }

    /// Checks the next entry, and applies it to the state. An entry may have an earlier time than
    /// the entry before it, because a restore can reset the time.
    pub(super) fn check_entry(&mut self, entry: LogEntry) -> Result<CheckedEntry, BackupError> {
        let previous = self.state.last;
        let index = previous.index + entry.payload.width();
        require(entry.id.index == index, "its entries are not consecutive")?;
        require(entry.id.term >= previous.term, "the terms of its entries go back")?;
        let takes_effect = self.state.apply(&entry);
        let version = self.state.sessions.version();
        if let Payload::Command(command) = &entry.payload {
            require(
                !takes_effect || command.body.is_complete(),
                "an entry lacks some of its commands",
            )?;
        }
        self.check_state()?;
        let indexes = self.state.entry_index(previous.index.next())..=self.state.entry_index(index);
        Ok(CheckedEntry { entry, indexes, takes_effect, version })
    }

    /// Checks that the manifest matches the state after the last entry. This matters because a
    /// restore relies on the manifest when it creates the new cluster.
    pub(super) fn check_end(&self, manifest: &Manifest) -> Result<(), BackupError> {
        let state = &self.state;
        require(state.last.index > Index::ZERO, "it has no entry")?;
        let agrees = manifest.last == state.last
            && manifest.time == state.time
            && manifest.membership == state.membership
            && manifest.version == state.sessions.version();
        require(agrees, "its manifest does not describe its content")
    }

    fn check_state(&self) -> Result<(), BackupError> {
        let SnapshotHeader { last, time, membership, .. } = &self.state;
        require(last.term <= MAX_TERM, "a term is too large")?;
        require(last.index <= MAX_INDEX, "an index is too large")?;
        require(*time <= MAX_TIME, "a time is after the year 9999")?;
        require(membership.voters().next().is_some(), "a membership has no voter")?;
        require(membership.origin.offset <= Origin::MAX_OFFSET, "its fencing tokens are too large")
    }
}

fn require(condition: bool, violation: &'static str) -> Result<(), BackupError> {
    if condition { Ok(()) } else { Err(BackupError::Invalid(violation)) }
}
