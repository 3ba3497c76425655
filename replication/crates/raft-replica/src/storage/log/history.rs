//! Reads entries that are no longer in memory from the log's segment files. The leader sends them
//! to followers that are behind, and incremental backups copy them.
//!
//! # Invariant
//!
//! **Only committed entries are returned.** Segments are append-only, so they still contain
//! uncommitted entries that a later leader replaced in the Raft log. A follower that received such
//! an entry would wrongly treat it as committed. An entry is therefore returned only if its index
//! and term match the committed entries that the caller describes with [`Terms`], and if it
//! directly follows the entry returned before it. A missing, corrupt or outdated segment can thus
//! cut a read short, but cannot produce a wrong entry.

use std::collections::VecDeque;
use std::io;

use super::batch;
use super::segment;
use crate::entry::{LogEntry, Terms};
use crate::id::{Index, LogId, MemberId};
use crate::storage::error::if_found;
use crate::storage::files::Files;
use crate::storage::names::{MemberFiles, Name};
use crate::storage::recovery::Found;

/// How many read positions `History` remembers. Up to this many followers can each continue where
/// their last read ended, without a new search through the segments.
const MAX_BOOKMARKS: usize = 8;

/// About how many bytes of entries `ReplacedEntries` holds in memory at a time, in addition to one
/// batch.
const REPLACED_BYTES: usize = 4 << 20;

/// Limits the disk space of the history: the old segments that the log itself no longer needs, but
/// that are kept for followers that are behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retention {
    pub max_bytes: u64,
    /// The free space that the server needs for other purposes.
    pub reserved_bytes: u64,
}

impl Retention {
    pub(crate) const NOTHING: Self = Self { max_bytes: 0, reserved_bytes: 0 };
    pub(crate) const EVERYTHING: Self = Self { max_bytes: u64::MAX, reserved_bytes: 0 };

    /// Returns how many bytes the history may take, given the current free space of the disk.
    ///
    /// The limit is the free space minus `reserved_bytes`, capped at `max_bytes`. As the history
    /// grows, the free space shrinks, so the history takes at most half of the space that it could
    /// use. For example, with 10 GB to spare, a history of 5 GB leaves 5 GB free and has reached
    /// its limit. The free half absorbs new writes until old segments are deleted.
    pub(in crate::storage) fn limit(self, free_bytes: Option<u64>) -> u64 {
        let spare_bytes = free_bytes.unwrap_or(u64::MAX).saturating_sub(self.reserved_bytes);
        self.max_bytes.min(spare_bytes)
    }
}

/// Reads entries from the segments of a member. The log may append to the last segment at the same
/// time.
#[derive(Clone, Debug)]
pub(crate) struct History<F: Files> {
    files: MemberFiles<F>,
    /// The positions at which the most recent reads ended, the newest first.
    bookmarks: VecDeque<Bookmark>,
}

/// A position from which a read can continue: the entry after `index` is in the batch at this
/// segment and offset, or in a later batch.
#[derive(Clone, Copy, Debug)]
struct Bookmark {
    index: Index,
    segment: u64,
    offset: u64,
}

impl<F: Files> History<F> {
    pub(crate) fn new(files: MemberFiles<F>) -> Self {
        Self { files, bookmarks: VecDeque::new() }
    }

    pub(crate) fn of_member(directory: F, member: MemberId) -> Self {
        Self::new(MemberFiles { directory, member })
    }

    /// Returns the index after which the readable history begins: all committed entries with a
    /// higher index can be read from the disk without a gap. This function reads all segments.
    pub(crate) fn start(&self, committed: &Terms) -> io::Result<Index> {
        // Loop invariant: the segments read so far contain every committed entry with an index in
        // `start + 1..=end`.
        let mut start = Index::ZERO;
        let mut end = Index::ZERO;
        let mut next_segment = None;
        let mut follows_gap = false;
        for name in self.files.list()? {
            let Name::Segment(segment) = name else { continue };
            let Some(file) = if_found(self.files.open(name))? else { continue };
            follows_gap |= next_segment != Some(segment);
            next_segment = Some(segment + 1);
            let mut offset = segment::START;
            while let Some(batch) = batch::read(&file, offset, self.files.member)? {
                // If the previous segment file is missing, `read` cannot get here from the older
                // segments. It can only start in this segment, which it does for the entries after
                // `before`. If the older segments end below `before`, the entries in between are
                // out of reach, so the readable history cannot start earlier than `before`.
                let before = batch.header.last.index;
                if follows_gap && before > end {
                    start = before.max(start);
                }
                follows_gap = false;
                for entry in &batch.entries {
                    if entry.id.index <= end || !committed.contains(entry.id) {
                        continue;
                    }
                    if entry.previous_index() != end {
                        start = entry.previous_index().max(start);
                    }
                    end = entry.id.index;
                }
                offset += batch.size;
            }
        }
        if end == committed.last() { Ok(start.min(end)) } else { Ok(committed.last()) }
    }

    /// Returns the committed entries that follow the index `after`, stopping once their total size
    /// reaches `bytes`. The result is empty if the first entry after `after` is no longer on the
    /// disk.
    pub(crate) fn read(
        &mut self,
        after: Index,
        committed: &Terms,
        bytes: usize,
    ) -> io::Result<Vec<LogEntry>> {
        if let Some(start) = self.take_bookmark(after) {
            let entries = self.read_from(start, committed, bytes)?;
            // If the bookmark led to no entries, fall back to a search. The bookmark may point to
            // the end of a segment that has since been deleted, while the wanted entry still exists
            // in the next segment.
            if !entries.is_empty() {
                return Ok(entries);
            }
        }
        match self.find(after)? {
            Some(start) => self.read_from(start, committed, bytes),
            None => Ok(Vec::new()),
        }
    }

    fn read_from(
        &mut self,
        start: Bookmark,
        committed: &Terms,
        bytes: usize,
    ) -> io::Result<Vec<LogEntry>> {
        let mut entries = Vec::new();
        let end = self.collect(start, committed, bytes, &mut entries)?;
        self.bookmarks.truncate(MAX_BOOKMARKS - 1);
        self.bookmarks.push_front(end);
        Ok(entries)
    }

    fn take_bookmark(&mut self, index: Index) -> Option<Bookmark> {
        let position = self.bookmarks.iter().position(|mark| mark.index == index)?;
        self.bookmarks.remove(position)
    }

    /// Returns the start of the segment from which to scan for the entry after `index`, or `None`
    /// if no such segment is left.
    fn find(&self, index: Index) -> io::Result<Option<Bookmark>> {
        for name in self.files.list()?.into_iter().rev() {
            let Name::Segment(segment) = name else { continue };
            let Some(file) = if_found(self.files.open(name))? else { continue };
            let Some(header) = batch::read_header(&file, segment::START, self.files.member)? else {
                continue;
            };
            // This is the newest segment that began before the wanted entry was in the log, so the
            // entry was written to this segment or a later one.
            if header.last.index <= index {
                return Ok(Some(Bookmark { index, segment, offset: segment::START }));
            }
        }
        Ok(None)
    }

    /// Reads committed entries from the position `start` on, and appends them to `entries` until
    /// about `missing_bytes` have been added. Returns the position at which the next read can
    /// continue.
    fn collect(
        &self,
        start: Bookmark,
        committed: &Terms,
        mut missing_bytes: usize,
        entries: &mut Vec<LogEntry>,
    ) -> io::Result<Bookmark> {
        let mut last = start;
        let mut segment = start.segment;
        let mut offset = start.offset;
        while let Some(file) = if_found(self.files.open(Name::Segment(segment)))? {
            while let Some(batch) = batch::read(&file, offset, self.files.member)? {
                for entry in batch.entries {
                    if entry.id.index <= last.index || !committed.contains(entry.id) {
                        continue;
                    }
                    // Stop at a gap. The missing entries are corrupt, or were never written because
                    // this member received a snapshot in their place.
                    if entry.previous_index() != last.index {
                        return Ok(last);
                    }
                    last = Bookmark { index: entry.id.index, segment, offset };
                    missing_bytes = missing_bytes.saturating_sub(entry.size());
                    entries.push(entry);
                    if missing_bytes == 0 || last.index == committed.last() {
                        return Ok(last);
                    }
                }
                offset += batch.size;
            }
            segment += 1;
            offset = segment::START;
        }
        Ok(last)
    }
}

/// Iterates over the log entries that a lost snapshot covered, so that a backup can store these
/// entries in place of the snapshot. The entries may not fit in memory, so the iterator reads them
/// from the segments a few megabytes at a time. A clone of the iterator reads the entries from the
/// disk again.
#[derive(Clone, Debug)]
pub(crate) struct ReplacedEntries<F: Files> {
    history: History<F>,
    /// The last entry that was read from the disk.
    last_read: LogId,
    /// The id of the last entry of each term, for the entries that have not been read yet.
    term_ends: VecDeque<LogId>,
    buffer: VecDeque<LogEntry>,
}

impl<F: Files> ReplacedEntries<F> {
    pub(in crate::storage) fn new(files: MemberFiles<F>, found: &Found) -> Self {
        let last_read = found.compacted();
        let mut history = History::new(files);
        // Add a bookmark, so that reading starts at the first segment that recovery used. Without a
        // bookmark, `History` would search backwards from the newest segment, and the newest
        // segments may be unreadable.
        if let Some(first) = found.segments.first() {
            let index = last_read.index;
            history.bookmarks.push_back(Bookmark {
                index,
                segment: first.number,
                offset: segment::START,
            });
        }
        let term_ends = found.replaced.iter().copied().collect();
        Self { history, last_read, term_ends, buffer: VecDeque::new() }
    }

    fn fill_buffer(&mut self) -> io::Result<()> {
        let Some(term_end) = self.term_ends.pop_front() else { return Ok(()) };
        let mut committed = Terms::only(self.last_read);
        committed.push(term_end);
        self.buffer = self.history.read(self.last_read.index, &committed, REPLACED_BYTES)?.into();
        let Some(last) = self.buffer.back() else {
            return Err(io::Error::other("the log has changed while it was read; try again"));
        };
        self.last_read = last.id;
        if self.last_read != term_end {
            self.term_ends.push_front(term_end);
        }
        Ok(())
    }
}

impl<F: Files> Iterator for ReplacedEntries<F> {
    type Item = io::Result<LogEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.buffer.is_empty()
            && let Err(error) = self.fill_buffer()
        {
            self.term_ends.clear();
            return Some(Err(error));
        }
        self.buffer.pop_front().map(Ok)
    }
}
