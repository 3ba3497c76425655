//! The log is stored in files called *segments*. Their space is allocated in advance, so that
//! writing a batch cannot fail for lack of space.
//!
//! A segment begins with a [record] that states its size. Its [batches](batch) follow from byte
//! [`START`] on, and then zeros.
//!
//! # Invariant
//!
//! **The size of a segment file always equals the size that is recorded at its start.** The file
//! gets its final name only after it has been allocated and the size record has been synced, and
//! the log never extends the file. A different size therefore means corruption, and cannot be the
//! result of a crash.

use std::io;
use std::ops::Range;

use super::batch::{self, BatchInfo};
use crate::entry::LogEntry;
use crate::id::{Index, MemberId};
use crate::storage::files::{File, Files};
use crate::storage::names::{MemberFiles, Name};
use crate::storage::record;

/// The number of bytes at the start of a segment that are reserved for recording the segment's
/// size.
const SIZE_RECORD: usize = 32;

/// The offset of the first batch.
pub(crate) const START: u64 = SIZE_RECORD as u64;

/// A segment that recovery would still have to read, and that therefore must not be deleted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Needed {
    pub number: u64,
    /// The index of the last entry before the segment.
    pub after: Index,
}

/// A file that the log can write to.
#[derive(Debug)]
pub(crate) struct Segment<F: Files> {
    pub number: u64,
    pub file: F::File,
    pub size: u64,
}

impl<F: Files> Segment<F> {
    pub(crate) fn create(files: &MemberFiles<F>, number: u64, size: u64) -> io::Result<Self> {
        let new = files.create(Name::NewSegment)?;
        new.allocate(size)?;
        new.write_and_sync(&record::to_vec(&size, files.member.0), 0)?;
        drop(new);
        files.rename(Name::NewSegment, Name::Segment(number))?;
        // Reopen the file under its new name, because a handle remembers the path that it was
        // opened with, and `is_in_place` checks that path.
        let file = files.open(Name::Segment(number))?;
        Ok(Self { number, file, size })
    }
}

/// The decoded content of a segment.
#[derive(Debug)]
pub(crate) struct SegmentContent {
    pub number: u64,
    /// The batches that precede the first torn or corrupt one.
    pub batches: Vec<(BatchInfo, Vec<LogEntry>)>,
    /// The byte range that follows the last of `batches`. It covers all remaining data, and leaves
    /// out the sectors of zeros at the end of the file.
    pub tail: Range<usize>,
    /// The greatest batch number among the intact headers that were found in `tail`, if there are
    /// any.
    pub last_in_tail: Option<u64>,
    /// Whether the tail contains data that a torn write cannot explain.
    pub is_tail_corrupt: bool,
    /// Whether the size of the file equals the size that is recorded at its start.
    pub has_recorded_size: bool,
}

impl SegmentContent {
    pub(crate) fn decode(number: u64, bytes: &[u8], member: MemberId) -> Self {
        let mut batches = Vec::new();
        let mut end = bytes.len().min(SIZE_RECORD);
        while let Some((batch, entries)) = batch::decode(bytes, end, member) {
            end = batch.range.end;
            batches.push((batch, entries));
        }
        let tail = &bytes[end..];
        Self {
            number,
            batches,
            tail: end..end + batch::used_size(tail),
            last_in_tail: batch::find_headers(tail, member).map(|header| header.number).max(),
            is_tail_corrupt: !batch::is_torn_or_unwritten(tail, end as u64, member),
            has_recorded_size: record::read(bytes, member.0) == Some(bytes.len() as u64),
        }
    }
}

/// The next segment of the log. It is allocated before the log needs it.
#[derive(Debug)]
pub(crate) struct Spare<F: Files> {
    files: MemberFiles<F>,
    number: u64,
    segment: Option<Segment<F>>,
}

impl<F: Files> Spare<F> {
    pub(crate) fn new(files: MemberFiles<F>, number: u64) -> Self {
        Self { files, number, segment: None }
    }

    /// Hands the spare segment over to the log, after making sure that it can hold a batch of
    /// `batch` bytes.
    pub(crate) fn take(&mut self, batch: u64) -> io::Result<Segment<F>> {
        self.allocate(batch)?;
        match self.segment.take() {
            Some(segment) if segment.file.is_in_place()? => {
                self.number += 1;
                Ok(segment)
            }
            _ => Err(self.files.displaced(&Name::Segment(self.number).of(self.files.member))),
        }
    }

    /// Ensures that the spare segment exists, and is large enough for a batch of `batch` bytes.
    pub(crate) fn allocate(&mut self, batch: u64) -> io::Result<()> {
        let size = self.files.directory.segment_size().max(START + batch);
        if let Some(segment) = &self.segment {
            if segment.size >= size {
                return Ok(());
            }
            // The spare is too small. Delete it before allocating a larger one, since the disk may
            // lack the space for both.
            self.segment = None;
            self.files.remove(Name::Segment(self.number))?;
        }
        match Segment::create(&self.files, self.number, size) {
            Ok(segment) => {
                self.segment = Some(segment);
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(self.files.displaced(&Name::Segment(self.number).of(self.files.member)))
            }
            Err(error) => {
                // Remove the partly created file under both of its possible names. If the disk is
                // full, the space is better used for a snapshot, which allows old segments to be
                // deleted.
                self.files.remove(Name::NewSegment)?;
                self.files.remove(Name::Segment(self.number))?;
                Err(error)
            }
        }
    }
}
