//! The files of the log. Their space is reserved in advance, so a batch does not run out of it.

use std::io;

use super::files::{File, Files};
use super::names::{MemberFiles, Name};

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
    pub(super) fn create(files: &MemberFiles<F>, number: u64, size: u64) -> io::Result<Self> {
        let file = files.create(Name::Segment(number))?;
        file.allocate(size)?;
        file.sync()?;
        files.directory.sync()?;
        Ok(Self { number, file, size })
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
        self.allocate(batch)?;
        match self.segment.take() {
            Some(segment) if segment.file.is_in_place()? => {
                self.number += 1;
                Ok(segment)
            }
            _ => Err(self.files.displaced(&Name::Segment(self.number).of(self.files.member))),
        }
    }

    /// Ensures that the segment exists, and has room for a batch of this size.
    pub(super) fn allocate(&mut self, batch: u64) -> io::Result<()> {
        let size = batch.max(self.files.directory.segment_size());
        let segment = match self.segment.take() {
            Some(segment) if segment.size >= size => Ok(segment),
            _ => Segment::create(&self.files, self.number, size),
        };
        if segment.is_err() {
            // If the disk is full, a snapshot needs the space.
            self.files.remove(Name::Segment(self.number))?;
        }
        self.segment = Some(segment?);
        Ok(())
    }
}
