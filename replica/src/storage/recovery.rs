//! Reads the log at the start of a server.
//!
//! A batch is written only after the one before was synced. So only the last batch can be
//! incomplete. If there is another batch behind an unreadable one, the disk has damaged it.

use std::io;

use super::batch::{HEADER, Header, decode_entries};
use super::error::{Damage, OpenError};
use super::files::{File, Files};
use super::identity::Identity;
use super::segment::{self, Needed};
use crate::codec::Malformed;
use crate::entry::{HardState, LogEntry, Position};
use crate::membership::DiskId;
use crate::rules::Rule;

/// The log of a server.
#[derive(Debug)]
pub(super) struct FoundLog {
    /// The header of the last batch. If entries are lost, its state and number are the greatest
    /// known.
    pub(super) header: Header,
    /// The segments with the entries after the snapshot, the oldest first.
    pub(super) segments: Vec<Needed>,
    /// Where the last batch ends in the last segment.
    pub(super) end: usize,
    /// The entries after the snapshot.
    pub(super) entries: Vec<LogEntry>,
    /// Where entries are lost.
    pub(super) damage: Option<Damage>,
}

impl FoundLog {
    /// Reads the log after a snapshot. `snapshot_damage` says that a later snapshot is lost.
    pub(super) fn read<F: Files>(
        files: &F,
        identity: &Identity,
        snapshot: Position,
        snapshot_damage: Option<Damage>,
    ) -> Result<Self, OpenError> {
        let Identity { disk, note: synced, .. } = *identity;
        let mut replay = Replay::default();
        for number in needed_segments(files, disk, snapshot.index)? {
            replay.read_segment(files, disk, number)?;
        }
        let Replay { last, newest, end, .. } = replay;
        let segments = std::mem::take(&mut replay.segments);
        // At most one batch was not synced.
        let is_damaged = newest.number > last.number + 1 && !Rule::ReportDamage.is_off();
        let is_short = synced.number > last.number && !Rule::NoticeLostBatches.is_off();
        let is_cut = is_damaged || is_short;
        let entries = replay.into_entries_after(snapshot);
        let mut header = Header { snapshot, ..last };
        let damage = (is_cut || entries.is_none() || snapshot_damage.is_some()).then(|| {
            for other in [newest, synced] {
                header.number = header.number.max(other.number);
                header.state = later(header.state, other.state);
            }
            header.has_lost_entries = true;
            // Otherwise the first segments are missing.
            let number = segments.last().filter(|_| is_cut).map_or(1, |last| last.number);
            let offset = if is_cut { end as u64 } else { 0 };
            snapshot_damage.unwrap_or(Damage { path: files.path(&segment::name(number)), offset })
        });
        Ok(Self { header, segments, end, entries: entries.unwrap_or_default(), damage })
    }
}

/// Returns the later one of two states of a server.
fn later(one: HardState, other: HardState) -> HardState {
    let is_later = (other.term, other.vote.is_some()) > (one.term, one.vote.is_some());
    if is_later { other } else { one }
}

/// Returns the segments that can have entries after an index, and all later ones.
fn needed_segments<F: Files>(files: &F, disk: DiskId, index: u64) -> io::Result<Vec<u64>> {
    let mut numbers = segment::numbers(files)?;
    for position in (0..numbers.len()).rev() {
        let first_batch = first_batch(&files.open(&segment::name(numbers[position]))?, disk)?;
        if first_batch.is_some_and(|header| header.last.index <= index) {
            return Ok(numbers.split_off(position));
        }
    }
    Ok(numbers)
}

/// Returns the header of the first batch, if the batch is complete.
fn first_batch(file: &impl File, disk: DiskId) -> io::Result<Option<Header>> {
    let size = usize::try_from(file.size()?).map_err(io::Error::other)?;
    let mut batch = vec![0; HEADER.min(size)];
    file.read_at(&mut batch, 0)?;
    let Some(header) = Header::read(&batch, disk) else { return Ok(None) };
    batch.resize(header.size().min(size), 0);
    file.read_at(&mut batch, 0)?;
    Ok(header.entries(&batch).map(|_| header))
}

/// Applies batches in order.
#[derive(Debug, Default)]
struct Replay {
    /// The index before the first entry, and its term if it is known.
    base: (u64, Option<u64>),
    entries: Vec<LogEntry>,
    /// The header of the last batch.
    last: Header,
    /// The header with the greatest number, even if its batch cannot be read.
    newest: Header,
    segments: Vec<Needed>,
    /// Where the last batch ends in the last segment.
    end: usize,
}

impl Replay {
    fn read_segment<F: Files>(
        &mut self,
        files: &F,
        disk: DiskId,
        number: u64,
    ) -> Result<(), OpenError> {
        let name = segment::name(number);
        let content = files.open(&name)?.read_all()?;
        let mut from = 0;
        while let Some((offset, header)) = Header::find(&content, from, disk) {
            let is_first = self.segments.is_empty() && offset == 0;
            let is_next = is_first || header.previous == self.last.checksum;
            if let Some(entries) = header.entries(&content[offset..]).filter(|_| is_next) {
                if self.add(header, entries).is_err() {
                    return Err(Damage { path: files.path(&name), offset: offset as u64 }.into());
                }
                if offset == 0 {
                    self.segments.push(Needed { number, after: header.last.index });
                }
                from = offset + header.size();
                self.end = from;
            } else {
                from = offset + HEADER;
            }
            if header.number > self.newest.number {
                self.newest = header;
            }
        }
        Ok(())
    }

    fn add(&mut self, header: Header, entries: &[u8]) -> Result<(), Malformed> {
        if self.segments.is_empty() {
            self.base = (header.last.index, Some(header.last.term));
        }
        self.last = header;
        self.cover(header.snapshot);
        for entry in decode_entries(entries)? {
            let before = entry.at.index.checked_sub(1).ok_or(Malformed)?;
            if before < self.base.0 {
                // The entry replaces some of an older segment.
                self.base = (before, None);
                self.entries.clear();
            }
            let kept = self.count_to(before).filter(|kept| *kept <= self.entries.len());
            self.entries.truncate(kept.ok_or(Malformed)?);
            self.entries.push(entry);
        }
        Ok(())
    }

    /// Returns how many entries there are up to an index, if the log is long enough.
    fn count_to(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.base.0)?).ok()
    }

    /// Notes that there is a snapshot. If the log does not have its last entry, the log continues
    /// after the snapshot.
    fn cover(&mut self, snapshot: Position) {
        let has_last_entry = match self.count_to(snapshot.index) {
            None => true,
            Some(0) => self.base.1.is_none_or(|term| term == snapshot.term),
            Some(count) => self.entries.get(count - 1).is_some_and(|last| last.at == snapshot),
        };
        if !has_last_entry {
            self.base = (snapshot.index, Some(snapshot.term));
            self.entries.clear();
        }
    }

    /// Returns the entries after a snapshot, or `None` if some are missing.
    fn into_entries_after(mut self, snapshot: Position) -> Option<Vec<LogEntry>> {
        self.cover(snapshot);
        let covered = self.count_to(snapshot.index)?;
        self.entries.drain(..covered);
        Some(self.entries)
    }
}
