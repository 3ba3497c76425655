//! Implements copy-on-write for a frozen view: before the database overwrites a block, the old content is saved for the
//! view.

use std::fmt::Display;
use std::io;
use std::ops::Range;

use super::blocks::{BLOCK, BLOCK_BYTES, BlockSet, is_zero};
use crate::storage::files::File;

/// The old content of the blocks that have changed since a view was frozen. If saving or restoring a block fails, the
/// view ends, which means that all its further reads fail. The database itself is not affected.
#[derive(Debug)]
pub(super) struct Saved {
    /// The *side file*, which stores each old block at the same offset as in the database file. It takes at most as
    /// much space as the database took when the view was frozen.
    side: Option<Box<dyn File>>,
    changed: BlockSet,
    /// The changed blocks whose old content is in the side file.
    copied: BlockSet,
    /// The changed blocks whose old content was all zeros. They are not copied to the side file, so a view needs no
    /// extra space when the database merely grows.
    zeroed: BlockSet,
    /// Whether the volume has committed again since the view was frozen.
    is_outdated: bool,
    /// The reason why the view has ended, or `None` while it is still usable.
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

    /// Returns whether the view is still usable, and shows an older commit than the volume's last one. Such a view may
    /// read blocks that are free in the last commit.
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

    /// Ends the view: frees the saved blocks, and makes all further reads fail. Returns the error that those reads get.
    pub(super) fn end(&mut self, cause: impl Display) -> io::Error {
        let text = self.failure.take();
        let text = text.unwrap_or_else(|| format!("the view of the database has ended: {cause}"));
        *self = Self { failure: Some(text.clone()), ..Self::new(None) };
        io::Error::other(text)
    }

    /// Saves the current content of the blocks in the range `bytes` of the file. Call this before overwriting them.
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
            // The old content cannot be read, but the view probably does not need it, because most overwritten blocks
            // are free ones. If the view does read this block later, `restore` ends the view.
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

    /// Replaces each changed block in `buffer` with the content that it had when the view was frozen. `buffer` must
    /// hold whole blocks that the caller has just read from the file at `offset`.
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
