//! Reads the files of a member, and distinguishes corruption from the effects of a crash.
//!
//! # Invariants
//!
//! - **A crash never looks like corruption.** A batch is written only after the previous one was
//!   synced, so a crash can tear only the last one. [`batch`] explains how recovery recognizes a
//!   torn batch. Segments and snapshots get their final names only after they are synced.
//! - **The recovered entries are a log that the member once had, or a prefix of one.** Replay stops
//!   at the first break in the chain of checksums.
//! - **Recovery holds at most as many entries in memory as the member once held.** This needs care
//!   if a snapshot is lost, because recovery then falls back on the entries in the old segments,
//!   which together can be as large as the whole state. It therefore reads the segments one at a
//!   time, and remembers only the ids of those entries (`Found::replaced`).
//!
//! One case is ambiguous. If corruption turns whole sectors of the last batch into zeros, the batch
//! looks as if its write had been interrupted. Recovery still reports the batch as corrupt if the
//! header of a later batch or the [note](super::log::notes) proves that the batch was synced.

use std::io;
use std::ops::Range;

use super::error::{Corruption, OpenError, if_found};
use super::files::Files;
use super::log::batch::{self, BatchInfo};
use super::log::notes::Note;
use super::log::segment::{self, Needed, SegmentContent};
use super::names::{MemberFiles, Name};
use super::salvage::Salvage;
use super::snapshots::format::SnapshotReader;
use crate::entry::LogEntry;
use crate::id::{ClusterId, Index, LogId, SnapshotId, Term};

/// Why the files of a member are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A server wants to run as this member, which any corruption rules out.
    Start,
    /// A backup wants all data that is left.
    Backup,
}

/// The readable data of a member.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub is_retired: bool,
    pub note: Option<Note>,
    pub snapshot: Option<SnapshotId>,
    /// Identifies the log entries that can make up for a lost snapshot, and is normally empty. If
    /// the member's latest snapshot is lost, `snapshot` is an older one or `None`. The old segments
    /// may still contain the entries between the older snapshot and the lost one. To save memory,
    /// this list holds only one id for each term among those entries: the id of the term's last
    /// entry.
    pub replaced: Vec<LogId>,
    /// The entries that follow `replaced`, or follow the snapshot if `replaced` is empty.
    pub entries: Vec<LogEntry>,
    /// The segments that recovery replayed, the oldest first.
    pub segments: Vec<Needed>,
    /// The last batch of the last segment.
    pub batch: BatchInfo,
    /// The byte range of a torn batch that follows `batch` in the last segment. It is empty if no
    /// write was torn.
    pub torn: Range<usize>,
    /// The first corruption that was found.
    pub corruption: Option<Corruption>,
}

impl Found {
    /// Reads the files of a member. Fails if the disk reports an error.
    pub(super) fn read_all<F: Files>(files: &MemberFiles<F>) -> Result<Self, OpenError> {
        let mut salvage = Salvage::default();
        let found = Self::read(files, Purpose::Start, &mut salvage)?;
        salvage.require_all()?;
        Ok(found)
    }

    /// Reads the files of a member. An unreadable sector counts as corruption.
    pub(super) fn read<F: Files>(
        files: &MemberFiles<F>,
        purpose: Purpose,
        salvage: &mut Salvage,
    ) -> io::Result<Self> {
        let names = files.list()?;
        let mut found = Self { is_retired: names.contains(&Name::Retired), ..Self::default() };

        let notes = salvage.read(&files.directory, &Name::Notes.of(files.member))?;
        found.note = notes.and_then(|content| Note::decode(&content, files.member));
        if found.note.is_none() {
            found.report(files.corruption(Name::Notes, 0));
        }

        found.find_snapshot(files, &names, salvage)?;
        if purpose == Purpose::Start && found.corruption.is_some() {
            return Ok(found);
        }
        let numbers = found.find_segments(files, &names, salvage)?;
        let log_corruption = found.read_log(files, &numbers, salvage)?;

        // The last batch's header and the notes file each record the latest snapshot. If the
        // recovered snapshot is older than that, a snapshot has been lost. Such a loss can make the
        // log look corrupt as well. Only the first report is kept, so report the snapshot first,
        // because it is the real cause.
        let expected = found.batch.header.snapshot.max(found.note.unwrap_or_default().snapshot);
        if expected.index > found.compacted().index {
            found.report(files.corruption(Name::Snapshot(expected), 0));
        }
        if let Some(corruption) = log_corruption {
            found.report(corruption);
        }
        Ok(found)
    }

    /// Returns the last entry of the snapshot.
    pub(super) fn compacted(&self) -> LogId {
        self.snapshot.map_or(LogId::default(), |snapshot| snapshot.last)
    }

    pub(super) fn last(&self) -> LogId {
        self.entries.last().map_or(self.before_entries(), |entry| entry.id)
    }

    fn before_entries(&self) -> LogId {
        self.replaced.last().copied().unwrap_or(self.compacted())
    }

    pub(super) fn last_segment(&self) -> u64 {
        self.segments.last().map_or(1, |last| last.number)
    }

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.batch.header.cluster.or(self.note.and_then(|note| note.cluster))
    }

    fn report(&mut self, corruption: Corruption) {
        self.corruption.get_or_insert(corruption);
    }

    /// Finds the latest intact snapshot, and reports the corrupt ones after it.
    fn find_snapshot(
        &mut self,
        files: &MemberFiles<impl Files>,
        names: &[Name],
        salvage: &mut Salvage,
    ) -> io::Result<()> {
        for &name in names.iter().rev() {
            let Name::Snapshot(last) = name else { continue };
            let verified = SnapshotReader::open(files, name, last).and_then(SnapshotReader::verify);
            match salvage.find_corruption(files, name, verified)? {
                Ok(size) => {
                    self.snapshot = Some(SnapshotId { last, size });
                    break;
                }
                Err(corruption) => self.report(corruption),
            }
        }
        Ok(())
    }

    /// Returns the numbers of the segments that can contain entries after the snapshot, the oldest
    /// first.
    fn find_segments(
        &self,
        files: &MemberFiles<impl Files>,
        names: &[Name],
        salvage: &mut Salvage,
    ) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for &name in names.iter().rev() {
            let Name::Segment(number) = name else { continue };
            numbers.push(number);
            let first =
                files.open(name).and_then(|file| batch::read(&file, segment::START, files.member));
            let Some(Some(Some(first))) = salvage.tolerate(if_found(first))? else { continue };
            if first.header.last.index <= self.compacted().index {
                break;
            }
        }
        numbers.reverse();
        Ok(numbers)
    }

    /// Replays the segments `numbers`, and stores the entries after the snapshot in `entries`. If
    /// the log is corrupt, keeps the entries that precede the corruption, and returns its location.
    fn read_log(
        &mut self,
        files: &MemberFiles<impl Files>,
        numbers: &[u64],
        salvage: &mut Salvage,
    ) -> io::Result<Option<Corruption>> {
        let mut log = Replay::default();
        let mut segments = Vec::new();
        let mut is_chain = true;
        for &number in numbers {
            let bytes = salvage.read(&files.directory, &Name::Segment(number).of(files.member))?;
            let bytes = bytes.unwrap_or_default();
            let mut segment = SegmentContent::decode(number, &bytes, files.member);
            free_segment(bytes);
            is_chain = self.replay(&mut log, &mut segment);
            segments.push(segment);
            if !is_chain {
                break;
            }
        }
        let Some(entries) = log.into_entries_after(self.before_entries()) else {
            let missing = self.segments.first().map_or(1, |first| first.number.saturating_sub(1));
            return Ok(Some(files.corruption(Name::Segment(missing), 0)));
        };
        self.entries = entries;

        let lacks_batches = self.batch.header.number < self.last_synced_batch(&segments);
        if !is_chain || self.segments.is_empty() || lacks_batches {
            let name = Name::Segment(self.last_segment());
            return Ok(Some(files.corruption(name, self.batch.range.end as u64)));
        }
        Ok(self.check_tails(files, segments))
    }

    /// Examines the bytes after the last intact batch of each segment. If they are the remains of
    /// an interrupted write at the end of the log, records their range in `torn`. Reports
    /// corruption if a crash cannot explain the bytes, or if a segment has the wrong size.
    fn check_tails(
        &mut self,
        files: &MemberFiles<impl Files>,
        segments: Vec<SegmentContent>,
    ) -> Option<Corruption> {
        let last_segment = self.last_segment();
        for segment in segments {
            // Unreadable bytes after a segment's last intact batch could be a corrupt batch, but
            // only at the end of the log. In an earlier segment they do not matter: the chain of
            // checksums continues in the next segment, which proves that no batch is missing.
            let may_hide_batch = segment.is_tail_corrupt && segment.number >= last_segment;
            if may_hide_batch || !segment.has_recorded_size {
                return Some(
                    files.corruption(Name::Segment(segment.number), segment.tail.start as u64),
                );
            }
            if segment.number == last_segment {
                self.torn = segment.tail;
            }
        }
        None
    }

    /// Returns the number of the last batch that is known to have been synced.
    ///
    /// There are two sources of evidence. The notes file records such a number directly. And if the
    /// header of batch N is found among the unreadable bytes at the end of a segment, batch N - 1
    /// was synced, because the log writes a batch only after syncing the previous one.
    fn last_synced_batch(&self, segments: &[SegmentContent]) -> u64 {
        let noted = self.note.map_or(0, |note| note.batch);
        let begun = segments.iter().filter_map(|segment| segment.last_in_tail).max();
        noted.max(begun.unwrap_or(0).saturating_sub(1))
    }

    /// Moves the batches out of `segment`, and replays them into `log`. Stops and returns `false`
    /// at the first batch that does not continue the log replayed so far.
    fn replay(&mut self, log: &mut Replay, segment: &mut SegmentContent) -> bool {
        for (batch, entries) in std::mem::take(&mut segment.batches) {
            // The notes file records the number and the checksum of one synced batch. A batch with
            // that number but another checksum belongs to a diverged copy of the log, so replay
            // must stop.
            let is_fork = self.note.is_some_and(|note| {
                note.batch == batch.header.number && note.checksum != batch.checksum
            });
            if is_fork {
                return false;
            }
            let continues = self.add(log, segment.number, batch, entries);
            if !continues {
                return false;
            }
        }
        true
    }

    /// Replays one batch, which was read from the segment `number`. Returns `false` if the batch
    /// does not continue the log replayed so far, for example because the batch before it is
    /// missing.
    fn add(
        &mut self,
        log: &mut Replay,
        number: u64,
        batch: BatchInfo,
        entries: Vec<LogEntry>,
    ) -> bool {
        let header = batch.header;
        if self.segments.is_empty() {
            *log = Replay::after(header.last);
        } else if header.previous != self.batch.checksum {
            return false;
        }
        if batch.range.start as u64 == segment::START {
            self.segments.push(Needed { number, after: header.last.index });
        }
        self.batch = batch;
        if header.snapshot.index > self.before_entries().index {
            // The batch refers to a later snapshot than the recovered one, so that snapshot is
            // lost. Replay can continue only if the log still contains all entries that the lost
            // snapshot covered.
            let Some(replaced) = log.take(self.before_entries(), header.snapshot) else {
                return false;
            };
            for entry in replaced {
                if self.replaced.last().is_some_and(|last| last.term == entry.id.term) {
                    self.replaced.pop();
                }
                self.replaced.push(entry.id);
            }
        }
        log.install(header.snapshot);
        for entry in entries {
            if log.push(entry).is_none() {
                return false;
            }
        }
        true
    }
}

/// Returns the cluster id in the member's most recent note or batch. Only the most recent one
/// counts, because a member can move to another cluster while its log is empty.
pub(super) fn find_cluster(files: &MemberFiles<impl Files>) -> io::Result<Option<ClusterId>> {
    // Tolerate read errors. This function is used on former members, and an unreadable file may be
    // the reason why the server abandoned the member.
    let mut salvage = Salvage::default();
    let mut read = |name: Name| -> io::Result<Vec<u8>> {
        Ok(salvage.read(&files.directory, &name.of(files.member))?.unwrap_or_default())
    };
    let note = Note::decode(&read(Name::Notes)?, files.member);
    for name in files.list()?.into_iter().rev() {
        let Name::Segment(_) = name else { continue };
        let content = read(name)?;
        let last = batch::find_headers(&content, files.member).rfind(|it| it.cluster.is_some());
        free_segment(content);
        let Some(last) = last else { continue };
        // The notes file normally lags behind the log, so prefer the cluster id in the batch. The
        // notes file is newer only if the end of the log is lost.
        if note.is_none_or(|note| note.batch <= last.number) {
            return Ok(last.cluster);
        }
        break;
    }
    if let Some(cluster) = note.and_then(|note| note.cluster) {
        return Ok(Some(cluster));
    }
    salvage.into_error().map_or(Ok(None), Err)
}

/// Frees the buffer that held a segment file, in a way that avoids a side effect of glibc's
/// allocator.
///
/// When a process frees a block of 16 MiB, glibc adapts to such large blocks, and from then on
/// keeps up to 32 MiB of free memory in the heap of each thread (see `M_MMAP_THRESHOLD` in
/// mallopt(3)). Shrinking the block before freeing it gives the memory back to the system without
/// triggering that adaptation.
fn free_segment(mut bytes: Vec<u8>) {
    bytes.clear();
    bytes.shrink_to(1);
    // The compiler would otherwise skip the shrinking.
    std::hint::black_box(bytes);
}

/// The log as it is rebuilt during recovery, batch by batch.
#[derive(Debug, Default)]
struct Replay {
    /// The index that precedes the first of `entries`. `base_term` is the term at that index, if it
    /// is known.
    base: Index,
    base_term: Option<Term>,
    entries: Vec<LogEntry>,
}

impl Replay {
    fn after(id: LogId) -> Self {
        Self { base: id.index, base_term: Some(id.term), entries: Vec::new() }
    }

    /// Appends an entry, replacing any entries from its index on. Returns `None` if the entry would
    /// leave a gap.
    fn push(&mut self, entry: LogEntry) -> Option<()> {
        let before = entry.id.index.checked_sub(entry.payload.width())?;
        if before < self.base {
            // The new entry starts before the first replayed entry. An entry replaces everything
            // from its index on, so all entries that were replayed so far are discarded.
            *self = Self { base: before, ..Self::default() };
        }
        let kept = self.count_to(before)?;
        self.entries.truncate(kept);
        self.entries.push(entry);
        Some(())
    }

    /// Returns how many of `entries` have an index of at most `index`. Returns `None` if `index`
    /// lies outside the log, or in the middle of an entry. (An entry with several commands spans
    /// several indexes.)
    fn count_to(&self, index: Index) -> Option<usize> {
        let count = self.entries.partition_point(|entry| entry.id.index <= index);
        let end = self.entries[..count].last().map_or(self.base, |entry| entry.id.index);
        (end == index).then_some(count)
    }

    /// Returns whether the log is compatible with a snapshot that ends at `id`. That is the case if
    /// the log contains the entry `id`, or begins after that entry.
    fn reaches(&self, id: LogId) -> bool {
        match self.count_to(id.index) {
            None => id.index < self.base,
            Some(0) => self.base_term.is_none_or(|term| term == id.term),
            Some(count) => self.entries.get(count - 1).is_some_and(|entry| entry.id == id),
        }
    }

    /// Applies Raft's rule for installing a snapshot (Ongaro's thesis, §5.1). The entries are kept
    /// if they include the snapshot's last entry or begin after it. Otherwise they are all
    /// discarded, and the log continues after the snapshot.
    fn install(&mut self, snapshot: LogId) {
        if !self.reaches(snapshot) {
            *self = Self::after(snapshot);
        }
    }

    /// Removes all entries up to and including `last`, and returns the removed entries that come
    /// after `after`. Returns `None`, and removes nothing, unless the log contains the whole range
    /// from `after` to `last`.
    fn take(&mut self, after: LogId, last: LogId) -> Option<impl Iterator<Item = LogEntry>> {
        let start = self.count_to(after.index)?;
        let end = self.count_to(last.index)?;
        if !self.reaches(last) {
            return None;
        }
        self.base = last.index;
        self.base_term = Some(last.term);
        Some(self.entries.drain(..end).skip(start))
    }

    /// Returns the entries that follow the snapshot, or `None` if there is a gap between the
    /// snapshot and the first entry.
    fn into_entries_after(mut self, snapshot: LogId) -> Option<Vec<LogEntry>> {
        self.install(snapshot);
        let compacted = self.count_to(snapshot.index)?;
        self.entries.drain(..compacted);
        Some(self.entries)
    }
}
