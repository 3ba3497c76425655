//! The file of a snapshot. Servers send it to each other as it is.
//!
//! It consists of blocks. The first one has the [`SnapshotHeader`], the others have the state of
//! the machine. The last one is empty. Numbers begin with the lowest byte.
//!
//! | offset | size | content of a block |
//! |---|---|---|
//! | 0 | 8 | XXH3-64 of the rest. Its seed is the same field of the block before, or else 0 |
//! | 8 | 4 | how many bytes follow |
//! | 12 | | the bytes |

use std::io::{self, Read, Write};
use std::path::PathBuf;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::error::Damage;
use super::files::{File, Files, UNFINISHED};
use crate::codec::Codec;
use crate::entry::Position;
use crate::snapshot::SnapshotHeader;

/// The bytes before the content of a block.
const BLOCK_HEADER: usize = 12;

/// The size of a full block.
const BLOCK: usize = 256 << 10;

/// After this many bytes, a file is synced. If it were synced only at its end, the log would have
/// to wait for all of it.
pub(super) const SYNC_INTERVAL: u64 = 4 << 20;

/// The end of the name of a snapshot that has not arrived completely.
pub(super) const INCOMING: &str = ".incoming";

pub(super) fn name(at: Position) -> String {
    format!("{:012}-{}.snapshot", at.index, at.term)
}

fn unfinished(at: Position) -> String {
    name(at) + UNFINISHED
}

/// Returns the last entry of a snapshot, if this is the name of one.
pub(super) fn position(name: &str) -> Option<Position> {
    let (index, term) = name.strip_suffix(".snapshot")?.split_once('-')?;
    Some(Position { term: term.parse().ok()?, index: index.parse().ok()? })
}

/// Gives a complete file the name of its snapshot, and removes older ones.
pub(super) fn publish(files: &impl Files, file: &str, at: Position) -> io::Result<()> {
    files.rename(file, &name(at))?;
    // The snapshot counts now. An old one that stays is removed with the next one.
    let _ = remove_before(files, at);
    Ok(())
}

/// Returns the last entry of the latest snapshot.
pub(super) fn latest(files: &impl Files) -> io::Result<Option<Position>> {
    let names = files.list()?;
    Ok(names.iter().filter_map(|name| position(name)).max_by_key(|at| at.index))
}

/// Reads a whole file to check it. Returns its header, and its size in bytes.
pub(super) fn check(files: &impl Files, name: &str) -> io::Result<(SnapshotHeader, u64)> {
    let (header, mut reader) = SnapshotReader::new(files.open(name)?, files.path(name))?;
    while !reader.is_complete {
        reader.read_block()?;
    }
    Ok((header, reader.size))
}

/// Removes the snapshots before this one. A later file does not replace it: the server may not know that file,
/// if renaming it has reported an error.
pub(super) fn remove_before(files: &impl Files, latest: Position) -> io::Result<()> {
    for file in files.list()? {
        let at = position(file.strip_suffix(INCOMING).unwrap_or(&file));
        if at.is_some_and(|at| at.index <= latest.index) && file != name(latest) {
            files.remove(&file)?;
        }
    }
    Ok(())
}

/// Writes the state of the machine to a snapshot.
#[derive(Debug)]
pub(crate) struct SnapshotWriter<F: Files> {
    files: F,
    at: Position,
    file: F::File,
    /// The block that is being filled, with its header.
    block: Vec<u8>,
    /// The checksum of the last block.
    checksum: u64,
    size: u64,
    /// How many bytes are synced.
    synced: u64,
}

impl<F: Files> SnapshotWriter<F> {
    pub(super) fn new(files: F, header: &SnapshotHeader) -> io::Result<Self> {
        let at = header.at;
        let file = files.create(&unfinished(at))?;
        let block = vec![0; BLOCK_HEADER];
        let mut writer = Self { files, at, file, block, checksum: 0, size: 0, synced: 0 };
        header.encode(&mut writer.block);
        writer.end_block()?;
        Ok(writer)
    }

    /// Makes the snapshot durable, and removes older ones. Returns its size in bytes.
    pub(crate) fn finish(mut self) -> io::Result<u64> {
        if self.block.len() > BLOCK_HEADER {
            self.end_block()?;
        }
        self.end_block()?;
        self.file.sync()?;
        publish(&self.files, &unfinished(self.at), self.at)?;
        Ok(self.size)
    }

    fn end_block(&mut self) -> io::Result<()> {
        let length = u32::try_from(self.block.len() - BLOCK_HEADER).map_err(io::Error::other)?;
        self.block[8..BLOCK_HEADER].copy_from_slice(&length.to_le_bytes());
        self.checksum = xxh3_64_with_seed(&self.block[8..], self.checksum);
        self.block[..8].copy_from_slice(&self.checksum.to_le_bytes());
        self.file.write_at(&self.block, self.size)?;
        self.size += self.block.len() as u64;
        self.block.truncate(BLOCK_HEADER);
        if self.size - self.synced >= SYNC_INTERVAL {
            self.file.sync()?;
            self.synced = self.size;
        }
        Ok(())
    }
}

impl<F: Files> Write for SnapshotWriter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.block.len() >= BLOCK_HEADER + BLOCK {
            self.end_block()?;
        }
        let length = bytes.len().min(BLOCK_HEADER + BLOCK - self.block.len());
        self.block.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<F: Files> Drop for SnapshotWriter<F> {
    fn drop(&mut self) {
        // An unfinished file would only take space. A finished one has another name.
        let _ = self.files.remove(&unfinished(self.at));
    }
}

/// Reads the state of the machine from a snapshot. Checks each block before it returns bytes of it.
#[derive(Debug)]
pub(crate) struct SnapshotReader<T: File> {
    file: T,
    path: PathBuf,
    size: u64,
    /// Where the next block begins.
    offset: u64,
    /// The checksum of the last block.
    checksum: u64,
    /// What was not returned of the last block.
    rest: Bytes,
    is_complete: bool,
}

impl<T: File> SnapshotReader<T> {
    pub(super) fn new(file: T, path: PathBuf) -> io::Result<(SnapshotHeader, Self)> {
        let (size, rest) = (file.size()?, Bytes::new());
        let mut reader =
            Self { file, path, size, offset: 0, checksum: 0, rest, is_complete: false };
        reader.read_block()?;
        let damage = Damage { path: reader.path.clone(), offset: 0 };
        match SnapshotHeader::decode(&mut reader.rest) {
            Ok(header) if reader.rest.is_empty() => Ok((header, reader)),
            _ => Err(damage.into()),
        }
    }

    fn read_block(&mut self) -> io::Result<()> {
        let damage = || Damage { path: self.path.clone(), offset: self.offset };
        let left = self.size - self.offset;
        if left < BLOCK_HEADER as u64 {
            return Err(damage().into());
        }
        let mut header = [0; BLOCK_HEADER];
        self.file.read_at(&mut header, self.offset)?;
        let (checksum, length) = header.split_at(8);
        let length = length.first_chunk().map_or(0, |length| u32::from_le_bytes(*length));
        if u64::from(length) > left - BLOCK_HEADER as u64 {
            return Err(damage().into());
        }
        let mut block = vec![0; BLOCK_HEADER - 8 + length as usize];
        self.file.read_at(&mut block, self.offset + 8)?;
        self.checksum = xxh3_64_with_seed(&block, self.checksum);
        if checksum != self.checksum.to_le_bytes() {
            return Err(damage().into());
        }
        self.offset += (8 + block.len()) as u64;
        self.rest = Bytes::from(block).slice(BLOCK_HEADER - 8..);
        self.is_complete = self.rest.is_empty();
        Ok(())
    }
}

impl<T: File> Read for SnapshotReader<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.rest.is_empty() && !self.is_complete {
            self.read_block()?;
        }
        let length = buffer.len().min(self.rest.len());
        buffer[..length].copy_from_slice(&self.rest.split_to(length));
        Ok(length)
    }
}
