//! The format of a snapshot file. Servers send the file to each other unchanged.
//!
//! The file consists of blocks of [`BLOCK`] bytes. The last block is shorter, and may be empty.
//! Each block is followed by its XXH3-64 checksum, in little-endian. The checksums form a chain:
//! each one is seeded with the checksum of the previous block, and the first one with a hash of the
//! snapshot's [`LogId`].
//!
//! # Invariant
//!
//! **A reader gets only bytes of this snapshot, and sees the end of the file only after it has read
//! every byte.** The chain of checksums ties each block to its position and to the `LogId` in the
//! file's name. Only a short block ends the file, so even a truncation exactly between two blocks
//! is detected.

use std::io::{self, BufRead, Cursor, Read};
use std::path::PathBuf;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::id::LogId;
use crate::storage::error::{Corruption, StickyError};
use crate::storage::files::{File, Files};
use crate::storage::names::{MemberFiles, Name};

pub(crate) const BLOCK: usize = 256 << 10;
const CHECKSUM: usize = 8;

/// How many blocks one call of `verify_part` checks. A running server verifies its snapshot in such
/// small steps.
const BLOCKS_PER_PART: usize = 4;

/// A snapshot file is synced each time its size reaches a multiple of this many bytes. Otherwise
/// unsynced data would pile up, and a sync of the Raft log could have to wait until the disk has
/// written all that data.
pub(crate) const SYNC_INTERVAL: u64 = 4 << 20;

/// Computes the checksums of a file's blocks in order. It holds the latest checksum, which seeds
/// the next one.
#[derive(Debug)]
pub(crate) struct ChecksumChain(u64);

impl ChecksumChain {
    pub(crate) fn new(last: LogId) -> Self {
        Self(xxh3_64_with_seed(&last.index.0.to_le_bytes(), last.term.0))
    }

    pub(crate) fn add(&mut self, block: &[u8]) -> [u8; CHECKSUM] {
        let Self(checksum) = self;
        *checksum = xxh3_64_with_seed(block, *checksum);
        checksum.to_le_bytes()
    }
}

/// Appends to a file, and syncs it every `SYNC_INTERVAL` bytes. After one write or sync has failed,
/// all later ones fail too.
#[derive(Debug)]
pub(crate) struct Appender<T> {
    file: T,
    size: u64,
    failure: StickyError,
}

impl<T: File> Appender<T> {
    /// Creates an appender that continues at the end of `file`.
    ///
    /// The bytes after the last multiple of `SYNC_INTERVAL` are first read and written again. This
    /// is because an earlier attempt to sync them may have failed. They would then exist only in
    /// the page cache, and a later sync would skip them unless they are rewritten.
    pub(crate) fn new(file: T) -> io::Result<Self> {
        let end = file.size()?;
        let size = end.saturating_sub(1) / SYNC_INTERVAL * SYNC_INTERVAL;
        let tail = file.read_range(size, end - size)?;
        let mut appender = Self { file, size, failure: StickyError::default() };
        appender.append(&tail)?;
        Ok(appender)
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn is_in_place(&self) -> io::Result<bool> {
        self.file.is_in_place()
    }

    pub(crate) fn append(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        self.failure.check()?;
        while !bytes.is_empty() {
            let available_bytes = SYNC_INTERVAL - self.size % SYNC_INTERVAL;
            let available_bytes = usize::try_from(available_bytes).map_err(io::Error::other)?;
            let (part, rest) = bytes.split_at(bytes.len().min(available_bytes));
            let written = self.file.write_at(part, self.size);
            self.failure.record(written)?;
            self.size += part.len() as u64;
            if self.size.is_multiple_of(SYNC_INTERVAL) {
                self.sync()?;
            }
            bytes = rest;
        }
        Ok(())
    }

    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.failure.check()?;
        let synced = self.file.sync();
        self.failure.record(synced)
    }
}

/// Reads the content of a snapshot. It returns only verified bytes. After an error, all calls fail.
#[derive(Debug)]
pub(crate) struct SnapshotReader<F: Files> {
    file: F::File,
    path: PathBuf,
    size: u64,
    /// The file offset of the next block to read, or `None` once the last block has been read.
    next: Option<u64>,
    checksums: ChecksumChain,
    block: Cursor<Vec<u8>>,
    failure: StickyError,
}

impl<F: Files> SnapshotReader<F> {
    pub(crate) fn open(files: &MemberFiles<F>, name: Name, last: LogId) -> io::Result<Self> {
        let file = files.open(name)?;
        let size = file.size()?;
        Ok(Self {
            file,
            path: files.directory.path(&name.of(files.member)),
            size,
            next: Some(0),
            checksums: ChecksumChain::new(last),
            block: Cursor::default(),
            failure: StickyError::default(),
        })
    }

    /// Verifies the whole file. Returns its size in bytes.
    pub(crate) fn verify(mut self) -> io::Result<u64> {
        while self.next.is_some() {
            self.read_block()?;
        }
        Ok(self.size)
    }

    /// Fails unless the size of the file is `expected` bytes.
    pub(crate) fn check_size(&self, expected: u64) -> io::Result<()> {
        if self.size == expected {
            return Ok(());
        }
        Err(Corruption { path: self.path.clone(), offset: self.size.min(expected) }.into())
    }

    /// Verifies up to `BLOCKS_PER_PART` blocks, starting with the block at byte `offset`. Returns
    /// the offset at which the next call should continue, or `None` if the end of the file was
    /// reached.
    pub(crate) fn verify_part(mut self, offset: u64) -> io::Result<Option<u64>> {
        // Evict the file from the page cache, so that the reads go to the disk. An intact cached
        // copy would hide corruption on the disk.
        self.file.drop_cache(self.size);
        if let Some(before) = offset.checked_sub(CHECKSUM as u64) {
            let mut checksum = [0; CHECKSUM];
            self.file.read_at(&mut checksum, before)?;
            self.checksums = ChecksumChain(u64::from_le_bytes(checksum));
            self.next = Some(offset);
        }
        for _ in 0..BLOCKS_PER_PART {
            self.read_block()?;
        }
        Ok(self.next)
    }

    fn read_block(&mut self) -> io::Result<()> {
        let Some(offset) = self.next else { return Ok(()) };
        let length = (self.size - offset).min((BLOCK + CHECKSUM) as u64);
        let mut block = self.file.read_range(offset, length)?;
        let checksum = block.split_off(block.len().saturating_sub(CHECKSUM));
        let expected = self.checksums.add(&block);
        if checksum != expected {
            return Err(Corruption { path: self.path.clone(), offset }.into());
        }
        self.next = (block.len() == BLOCK).then_some(offset + length);
        self.block = Cursor::new(block);
        Ok(())
    }
}

impl<F: Files> Read for SnapshotReader<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.block.fill_buf()?.is_empty() {
            self.failure.check()?;
            let read = self.read_block();
            self.failure.record(read)?;
        }
        self.block.read(buffer)
    }
}
