//! A commit of a volume that stays readable while the volume changes.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use super::blocks::{BLOCK_BYTES, BlockSet};
use super::checksums::{BlockChecksum, BlockSource, ChecksumTable, Commit};
use super::layout;
use super::saved::Saved;
use super::{InvalidPage, Volume};

/// A read-only view of one commit of a volume. It shows what a restart would have found if the process had crashed when
/// the view was frozen. Callers may read only the blocks that the database uses in that commit, not its free blocks.
#[derive(Clone, Debug)]
pub(crate) struct View {
    volume: Arc<Volume>,
    commit: Arc<Commit>,
    saved: Arc<Mutex<Saved>>,
}

impl View {
    pub(super) fn new(volume: Arc<Volume>, commit: Arc<Commit>, saved: Arc<Mutex<Saved>>) -> Self {
        Self { volume, commit, saved }
    }

    /// Returns the header of the database.
    pub(crate) fn header(&self) -> &[u8] {
        &self.commit.root.header
    }

    /// Returns the length of the database in bytes.
    pub(crate) fn length(&self) -> u64 {
        self.commit.root.length
    }

    /// Reads and verifies whole blocks of the database.
    pub(crate) fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        for (blocks, bytes) in layout::runs(offset, buffer.len())? {
            self.table(layout::group_of(blocks.start))?.read_blocks(
                self,
                blocks,
                &mut buffer[bytes],
            )?;
        }
        Ok(())
    }

    pub(crate) fn read_blocks(&self, blocks: Range<u64>) -> io::Result<Vec<u8>> {
        let length = (blocks.end - blocks.start) * BLOCK_BYTES;
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        self.read(blocks.start * BLOCK_BYTES, &mut bytes)?;
        Ok(bytes)
    }

    /// Returns the error for a block that matches its checksum, but that the database cannot use.
    pub(crate) fn invalid_block(&self, block: u64) -> io::Error {
        let page = InvalidPage { path: self.volume.path.clone(), offset: layout::block(block) };
        io::Error::new(ErrorKind::InvalidData, page)
    }

    /// Returns whether the view has ended, so that all its reads fail. This happens, for example, if the disk is too
    /// full to save a block for the view.
    pub(crate) fn has_ended(&self) -> bool {
        self.saved.lock().check().is_err()
    }

    /// Frees the disk space of unused blocks by turning them into holes. A block is kept if it is in `needed`, or if it
    /// was written after this view was frozen. The caller must ensure that no view of an earlier commit is open,
    /// because such a view might still read the freed blocks.
    pub(crate) fn discard_all_but(&self, needed: &BlockSet) -> io::Result<()> {
        let volume = &*self.volume;
        let size = volume.file.size()?;
        for group in layout::groups_within(size) {
            self.discard_in_group(group, needed, size)?;
        }
        volume.state.lock().may_have_stray_blocks = false;
        Ok(())
    }

    fn discard_in_group(&self, group: u64, needed: &BlockSet, file_size: u64) -> io::Result<()> {
        let volume = &*self.volume;
        let table = volume.confirm(|| {
            let _no_other_tables = volume.syncing.lock();
            volume.current_table(layout::blocks_of(group))
        })?;
        let has_checksum = |&block: &u64| table.get(block) != BlockChecksum::HOLE;
        let may_have_stray_blocks = volume.state.lock().may_have_stray_blocks;

        let no_changes = volume.views.lock();
        volume.check_fence()?;
        let saved = self.saved.lock();
        saved.check()?;
        let is_free = |block: &u64| {
            let offset = layout::block(*block);
            let is_used = needed.contains(*block) || saved.has_changed(offset);
            let may_take_space = has_checksum(block) || may_have_stray_blocks;
            !is_used && may_take_space && offset < file_size
        };
        let free: Vec<u64> = layout::blocks_of(group).filter(is_free).collect();
        drop(saved);

        for run in free.chunk_by(|block, next| block + 1 == *next) {
            volume.file.discard(layout::block(run[0]), run.len() as u64 * BLOCK_BYTES)?;
            let changed = run.iter().copied().filter(has_checksum);
            volume.state.lock().pending.extend(changed.map(|block| (block, BlockChecksum::HOLE)));
        }
        drop(no_changes);
        if free.iter().any(has_checksum) {
            // Write the table now. Each freed block adds a pending checksum, and after a large deletion these would
            // fill the memory if they all waited for the next commit.
            volume.write_table(group)?;
        }
        Ok(())
    }

    fn table(&self, group: u64) -> io::Result<ChecksumTable> {
        ChecksumTable::read(self, group, self.commit.index.get(group))
    }
}

impl BlockSource for View {
    fn read_unverified(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        // This read needs no lock against writers. A writer saves the old content of a block before overwriting it, so
        // `restore` below repairs any block that changes during the read.
        let result = self.volume.stored().read_unverified(buffer, offset);
        self.saved.lock().restore(buffer, offset)?;
        // Check the fence after the read. Once the fence is raised, the directory may be unlocked, so another process
        // may have written the bytes that were just read.
        self.volume.check_fence()?;
        result
    }

    fn mismatch(&self, offset: u64) -> io::Error {
        let error = self.volume.stored().mismatch(offset);
        let mut saved = self.saved.lock();
        if saved.has_changed(offset) {
            // The mismatching bytes were restored from the view's saved copy, so they do not show that the database is
            // corrupt. End the view instead of reporting corruption.
            return saved.end(&error);
        }
        error
    }
}
