//! Writes the log.
//!
//! # Invariants
//!
//! - **At most one batch is not synced.** After a failed write, the log writes the same bytes again
//!   before any others.
//! - **A batch is written only over zeros that are on the disk.** A new segment is all zeros,
//!   padding writes only zeros, and a torn batch is erased at startup. Otherwise a second power cut
//!   could leave a mix of two batches, which recovery would take for corruption.
//!
//! # Padding
//!
//! The first write to a preallocated block also changes the metadata of the file, which makes the
//! sync slower. When a small batch reaches such a block, the log therefore writes a run of zeros
//! after it. The following batches overwrite these zeros, and their syncs are fast. A large batch
//! is not padded, because writing its space twice would cost more than the metadata update.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::batch::{self, BatchHeader};
use super::history::Retention;
use super::notes::Note;
use super::segment::{self, Needed, Segment, Spare};
use crate::entry::{HardState, LogEntry};
use crate::id::{ClusterId, LogId};
use crate::storage::error::{StickyError, WriteError};
use crate::storage::files::{File, Files};
use crate::storage::log_maintenance::{LogProgress, SharedLog};
use crate::storage::names::{MemberFiles, Name};
use crate::storage::recovery::Found;

/// The largest capacity, in bytes, that the write buffer keeps between batches.
const MAX_BUFFER: usize = 8 << 20;

/// Only small batches are padded with zeros. A batch counts as small if its size is at most
/// `Files::padded_size` divided by this number.
const MIN_BATCHES_PER_PADDING: u64 = 4;

/// Written data is rarely read again, so the log evicts it from the page cache each time it has
/// written this many bytes.
const CACHE_STEP: u64 = 2 << 20;

/// The write-ahead log. It syncs each batch before it writes the next one.
#[derive(Debug)]
pub(crate) struct Wal<F: Files> {
    files: MemberFiles<F>,
    /// The segment that is being written. `end` is the offset at which its last synced batch ends.
    segment: Arc<Segment<F>>,
    end: u64,
    /// The offset up to which the segment has been prefilled with zeros. Batches that end before it
    /// need no padding.
    padded_end: u64,
    /// The segments that recovery would have to read after a restart, the oldest first. A segment
    /// is added when its first batch has been synced.
    needed: Vec<Needed>,
    /// The header of the last batch, and the checksum of that batch.
    header: BatchHeader,
    checksum: u64,
    /// The encoded bytes of the last batch, or an empty buffer once that batch is synced. The bytes
    /// are kept so that a failed write can be repeated.
    unsynced: Vec<u8>,
    last: LogId,
    snapshot: LogId,
    shared: Arc<SharedLog<F>>,
    failure: StickyError,
}

impl<F: Files> Wal<F> {
    /// Opens the log for appending, after recovery has found it intact. When this function returns,
    /// all batches that recovery found are durable.
    pub(crate) fn open(files: MemberFiles<F>, found: &Found) -> io::Result<Self> {
        let number = found.last_segment();
        let file = files.open(Name::Segment(number))?;
        let size = file.size()?;
        if let Err(error) = settle_end(&file, found) {
            // `settle_end` may have overwritten a torn batch with zeros that are now in the page
            // cache, but will never reach the disk. Evict the cached pages, so that the next start
            // reads the torn batch from the disk and erases it again.
            file.drop_cache(size);
            return Err(error);
        }
        let segment = Arc::new(Segment { number, file, size });
        let header = found.batch.header;
        let checksum = found.batch.checksum;
        let snapshot = found.compacted();
        let note = Note { batch: header.number, snapshot, checksum, cluster: header.cluster };
        let oldest = found.segments.first().map_or(number, |first| first.number);
        let progress = LogProgress {
            note,
            segment: Arc::clone(&segment),
            oldest,
            // Keep all old segments until the engine sets a limit with `retain`.
            retention: Retention::EVERYTHING,
            promoted_in: None,
        };
        let spare = Mutex::new(Spare::new(files.clone(), number + 1));
        Ok(Self {
            files,
            segment,
            end: found.batch.range.end as u64,
            padded_end: 0,
            needed: found.segments.clone(),
            header,
            checksum,
            unsynced: Vec::new(),
            last: found.last(),
            snapshot,
            shared: Arc::new(SharedLog { spare, progress: Mutex::new(progress) }),
            failure: StickyError::default(),
        })
    }

    pub(crate) fn shared(&self) -> Arc<SharedLog<F>> {
        Arc::clone(&self.shared)
    }

    /// Writes `state` and `entries` as one batch, and syncs it. Writes no new batch if there are no
    /// entries, and `cluster` and `state` are unchanged. The batch is atomic: after a crash or an
    /// error, the log contains either all of it or none of it.
    ///
    /// Each entry replaces all previously written entries with the same or a higher index, even
    /// those earlier in `entries`.
    pub(crate) fn write(
        &mut self,
        cluster: ClusterId,
        state: HardState,
        entries: &[LogEntry],
    ) -> Result<(), WriteError> {
        self.failure.check().map_err(WriteError::Failed)?;
        let header = BatchHeader {
            number: self.header.number.saturating_add(1),
            previous: self.checksum,
            cluster: Some(cluster),
            state,
            last: self.last,
            snapshot: self.snapshot,
        };
        let result = self.append(header, entries).map_err(WriteError::from);
        if let Err(WriteError::Failed(error)) = &result {
            self.failure.set(error);
        }
        result
    }

    fn append(&mut self, header: BatchHeader, entries: &[LogEntry]) -> io::Result<()> {
        // If the previous write failed, repeat it first. That batch may have reached the disk in
        // part or in full, so writing a different batch in its place could leave a mix of the two.
        self.flush()?;
        let is_known = header.cluster == self.header.cluster && header.state == self.header.state;
        if is_known && entries.is_empty() {
            return Ok(());
        }
        let mut bytes = std::mem::take(&mut self.unsynced);
        let checksum = header.encode(self.files.member, entries, &mut bytes);
        if self.end + bytes.len() as u64 > self.segment.size {
            let next = self.shared.spare.lock().take(bytes.len() as u64)?;
            self.segment = Arc::new(next);
            self.end = segment::START;
            self.padded_end = 0;
        }
        batch::seal(&mut bytes, self.end, self.files.member);
        self.header = header;
        self.checksum = checksum;
        self.unsynced = bytes;
        self.last = entries.last().map_or(self.last, |entry| entry.id);
        self.flush()
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.unsynced.is_empty() {
            return Ok(());
        }
        self.write_padded()?;
        let BatchHeader { number, cluster, last, .. } = self.header;
        let mut progress = self.shared.progress.lock();
        progress.note = Note { batch: number, checksum: self.checksum, cluster, ..progress.note };
        if self.end == segment::START {
            self.needed.push(Needed { number: self.segment.number, after: last.index });
            progress.segment = Arc::clone(&self.segment);
        }
        self.end += self.unsynced.len() as u64;
        self.unsynced.clear();
        self.unsynced.shrink_to(MAX_BUFFER);
        Ok(())
    }

    fn write_padded(&mut self) -> io::Result<()> {
        let Segment { file, size, .. } = &*self.segment;
        let length = self.unsynced.len();
        let end = self.end + length as u64;
        assert!(end <= *size, "a batch would change the size of its segment");
        let padded_size = self.files.directory.padded_size();
        if end > self.padded_end && length as u64 <= padded_size / MIN_BATCHES_PER_PADDING {
            let padded_size = padded_size.min(size - self.end);
            self.unsynced.resize(usize::try_from(padded_size).map_err(io::Error::other)?, 0);
            self.padded_end = self.end + padded_size;
        }
        let result = file.write_and_sync(&self.unsynced, self.end);
        self.unsynced.truncate(length);
        result?;
        let step = end - end % CACHE_STEP;
        if step > self.end {
            file.drop_cache(step);
        }
        Ok(())
    }

    /// Records that a snapshot up to the entry `snapshot` is durable, and allows the segments that
    /// it covers to be deleted.
    ///
    /// If the log does not contain the entry `snapshot`, as can happen with a snapshot from the
    /// leader, recovery discards all entries that were written so far, and continues after the
    /// snapshot.
    pub(crate) fn compact(&mut self, snapshot: LogId) {
        if snapshot.index > self.snapshot.index {
            self.snapshot = snapshot;
            self.release(snapshot);
        }
    }

    /// Allows the log maintenance to delete the segments whose entries a durable snapshot covers.
    ///
    /// This is needed on a full disk, where a write that was queued before the snapshot may be
    /// waiting for the space of these segments. `compact` cannot be called yet, because it records
    /// the snapshot in the headers of all later batches, whereas the waiting write must still
    /// continue the log as it was before the snapshot.
    pub(crate) fn release(&mut self, snapshot: LogId) {
        let mut progress = self.shared.progress.lock();
        progress.note.snapshot = progress.note.snapshot.max(snapshot);
        if let Some(first) = self.needed.iter().rposition(|next| next.after <= snapshot.index) {
            progress.oldest = self.needed[first].number;
            self.needed.drain(..first);
        }
    }

    /// Sets how much disk space old segments may take. The log itself no longer needs these
    /// segments, but they are kept for followers that are behind. The maintenance thread deletes
    /// the segments that exceed this limit.
    pub(crate) fn retain(&mut self, retention: Retention) {
        self.shared.progress.lock().retention = retention;
    }

    /// Durably records that the cluster has removed this member. After its next start, the server
    /// runs as a new member.
    pub(crate) fn retire(&mut self) -> io::Result<()> {
        // The marker is an empty file, so that it needs no data block on a full disk.
        self.files.create(Name::Retired)?;
        self.files.directory.sync()
    }

    /// Allows the log maintenance to delete the files of this server's former members, except for
    /// files that belong to a cluster other than `cluster`. The caller must wait until the
    /// promotion of the current member is committed. Before that, the old files may hold the last
    /// copy of an entry.
    pub(crate) fn delete_former_files(&mut self, cluster: ClusterId) {
        self.shared.progress.lock().promoted_in = Some(cluster);
    }
}

/// Ensures that the last batch is really on the disk, and that only zeros follow it.
///
/// A power cut during this function is harmless. At worst, a torn batch is only partly overwritten
/// with zeros, and the next recovery still recognizes it as torn.
fn settle_end(file: &impl File, found: &Found) -> io::Result<()> {
    let batch = &found.batch;
    if found.note.is_none_or(|note| note.batch < batch.header.number) {
        // The notes file, which records how far the log was synced, does not cover the last batch.
        // The previous process may have ended before its sync, or because the sync failed, so the
        // batch may exist only in the page cache. Write it again.
        let bytes = file.read_range(batch.range.start as u64, batch.range.len() as u64)?;
        file.write_at(&bytes, batch.range.start as u64)?;
    }
    if !found.torn.is_empty() {
        file.write_at(&vec![0; found.torn.len()], found.torn.start as u64)?;
    }
    // Sync even if nothing was written here. The previous process may have erased a torn batch, and
    // ended before it synced the zeros.
    file.sync()
}
