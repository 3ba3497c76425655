//! Keeps the blocks of a frozen view that the database overwrote after the freeze (copy-on-write).

use std::fmt::Display;
use std::io;
use std::ops::Range;

use super::blocks::{BLOCK, BLOCK_BYTES, BlockSet, is_zero};
use crate::storage::files::File;

/// The old content of the changed blocks of a file. A failure ends the view, and never affects the database.
#[derive(Debug)]
pub(super) struct Saved {
    /// Stores the old blocks, at their offsets. It takes at most as much space as the database did.
    side: Option<Box<dyn File>>,
    changed: BlockSet,
    /// The changed blocks that the side file stores.
    copied: BlockSet,
    /// The changed blocks that had only zeros. Because of these, a database that grows costs its views no space.
    zeroed: BlockSet,
    /// The volume committed again after the view was frozen.
    is_outdated: bool,
    /// Why the view ended.
    failure: Option<String>,
}

impl Saved {
    pub(super) fn new(side: Option<Box<dyn File>>) -> Self {
        Self {
            side,
            changed: BlockSet::default(),
            copied: BlockSet::default(),
            zeroed: BlockSet::default(),
            is_outdated: false,
            failure: None,
        }
    }

    /// Fails if the view ended.
    pub(super) fn check(&self) -> io::Result<()> {
        match &self.failure {
            Some(cause) => Err(io::Error::other(cause.as_str())),
            None => Ok(()),
        }
    }

    /// Returns whether the view may still read blocks that the last commit does not reach.
    pub(super) fn is_outdated(&self) -> bool {
        self.is_outdated && self.failure.is_none()
    }

    pub(super) fn set_outdated(&mut self) {
        self.is_outdated = true;
    }

    /// Returns whether the block at an offset of the file has changed since the freeze.
    pub(super) fn has_changed(&self, offset: u64) -> bool {
        self.changed.contains(offset / BLOCK_BYTES)
    }

    /// Frees the saved blocks, and makes all further reads fail. Returns their error.
    pub(super) fn end(&mut self, cause: impl Display) -> io::Error {
        let text = self.failure.take();
        let text = text.unwrap_or_else(|| format!("the view of the database has ended: {cause}"));
        *self = Self { failure: Some(text.clone()), ..Self::new(None) };
        io::Error::other(text)
    }

    /// Saves the blocks with these bytes, before they change.
    pub(super) fn save(&mut self, file: &dyn File, bytes: Range<u64>) {
        for number in bytes.start / BLOCK_BYTES..bytes.end / BLOCK_BYTES {
            if let Err(error) = self.save_block(file, number) {
                self.end(error);
            }
        }
    }

    fn save_block(&mut self, file: &dyn File, number: u64) -> io::Result<()> {
        if self.failure.is_some() || !self.changed.insert(number) {
            return Ok(());
        }
        let Some(side) = &self.side else { return Ok(()) };
        let mut old = [0; BLOCK];
        if file.read_at(&mut old, number * BLOCK_BYTES).is_err() {
            // The block is probably free, so the view ends only if it needs the block.
            return Ok(());
        }
        if is_zero(&old) {
            self.zeroed.insert(number);
        } else {
            side.write_at(&old, number * BLOCK_BYTES)?;
            self.copied.insert(number);
        }
        Ok(())
    }

    /// Undoes the changes in whole blocks of the file that were just read.
    pub(super) fn restore(&mut self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.check()?;
        for (number, block) in (offset / BLOCK_BYTES..).zip(buffer.chunks_mut(BLOCK)) {
            if self.changed.contains(number) {
                self.restore_block(number, block).map_err(|error| self.end(error))?;
            }
        }
        Ok(())
    }

    fn restore_block(&self, number: u64, block: &mut [u8]) -> io::Result<()> {
        if self.zeroed.contains(number) {
            block.fill(0);
            return Ok(());
        }
        match &self.side {
            Some(side) if self.copied.contains(number) => side.read_at(block, number * BLOCK_BYTES),
            _ => Err(io::Error::other("one of its blocks was overwritten")),
        }
    }
}
