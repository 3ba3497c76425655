//! The files of the log. They are filled with zeros in advance, which makes the sync of a batch faster.

use std::io;

use super::files::{File, Files};
use super::names::{MemberFiles, Name};

/// How many bytes are allocated at once. A concurrent batch has to wait until the disk has them.
const STEP: u64 = 1 << 20;

/// A segment that the log needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Needed {
    pub number: u64,
    /// The index of the last entry before the segment.
    pub after: u64,
}

/// A file that the log can write to.
#[derive(Debug)]
pub(super) struct Segment<F: Files> {
    pub number: u64,
    pub file: F::File,
    pub size: u64,
}

impl<F: Files> Segment<F> {
    /// Creates a segment, and does the first step of its allocation.
    pub(super) fn create(files: &MemberFiles<F>, number: u64) -> io::Result<Self> {
        let file = files.create(Name::Segment(number))?;
        files.directory.sync()?;
        Self { number, file, size: 0 }.grow(files.directory.segment_size())
    }

    /// Does one step towards a greater size.
    fn grow(self, size: u64) -> io::Result<Self> {
        let step = STEP.min(size - self.size);
        let zeros = vec![0; usize::try_from(step).map_err(io::Error::other)?];
        self.file.write_and_sync(&zeros, self.size)?;
        Ok(Self { size: self.size + step, ..self })
    }
}

/// The next segment of the log. It is allocated before the log needs it.
#[derive(Debug)]
pub(super) struct Spare<F: Files> {
    files: MemberFiles<F>,
    number: u64,
    segment: Option<Segment<F>>,
}

impl<F: Files> Spare<F> {
    pub(super) fn new(files: MemberFiles<F>, number: u64) -> Self {
        Self { files, number, segment: None }
    }

    /// Returns a segment that has room for a batch of this size.
    pub(super) fn take(&mut self, batch: u64) -> io::Result<Segment<F>> {
        while self.allocate(batch)? {}
        match self.segment.take() {
            Some(segment) if segment.file.is_in_place()? => {
                self.number += 1;
                Ok(segment)
            }
            _ => Err(self.files.displaced(&Name::Segment(self.number).of(self.files.member))),
        }
    }

    /// Does one step towards a segment that has room for a batch of this size. Returns whether more follow.
    pub(super) fn allocate(&mut self, batch: u64) -> io::Result<bool> {
        let size = batch.max(self.files.directory.segment_size());
        let segment = match self.segment.take() {
            None => Segment::create(&self.files, self.number),
            Some(segment) if segment.size < size => segment.grow(size),
            Some(segment) => Ok(segment),
        };
        if segment.is_err() {
            // If the disk is full, a snapshot needs the space.
            self.files.remove(Name::Segment(self.number))?;
        }
        Ok(self.segment.insert(segment?).size < size)
    }
}
