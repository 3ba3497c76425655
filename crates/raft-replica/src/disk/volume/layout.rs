//! Defines where the parts of a volume are stored in its file. The file begins with three blocks:
//!
//! | blocks of 4 KiB | content |
//! |---|---|
//! | 1 | the *mark*, which is not zero if a server found the file corrupt |
//! | 1 | the [root](super::checksums::Root) of the last commit, in its first sector |
//! | 1 | the *bookmark* of the scrub |
//!
//! Any number of *groups* follow:
//!
//! | blocks of 4 KiB | content |
//! |---|---|
//! | 2 | the two copies of a block of the index. The index needs one block per GiB, so most groups leave a hole here |
//! | 2 | the two copies of the table with the checksums of this group |
//! | 512 | blocks of the database. Unused ones are holes |
//!
//! The volume always writes whole blocks. To write only part of a block, the kernel would first have to read the rest,
//! which fails if the block is unreadable.

use std::io;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::blocks::{BLOCK, BLOCK_BYTES};

pub(super) const MARK: u64 = 0;
pub(super) const ROOT: u64 = BLOCK_BYTES;
pub(super) const BOOKMARK: u64 = 2 * BLOCK_BYTES;

/// The size of the blocks before the first group, in bytes.
pub(super) const PREAMBLE: usize = 3 * BLOCK;

/// The number of database blocks in a group.
pub(super) const GROUP: u64 = 512;

const INDEX_COPIES: u64 = 0;
const TABLE_COPIES: u64 = 2;
const DATA: u64 = 4;

/// Selects one of the two copies that the file keeps of each checksum table, and of the index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum TableSlot {
    #[default]
    First,
    Second,
}

impl TableSlot {
    pub(super) fn other(self) -> Self {
        match self {
            Self::First => Self::Second,
            Self::Second => Self::First,
        }
    }
}

pub(super) fn group_of(block: u64) -> u64 {
    block / GROUP
}

pub(super) fn blocks_of(group: u64) -> Range<u64> {
    group * GROUP..(group + 1) * GROUP
}

/// Returns the groups whose first database block begins within a file of `file_size` bytes.
pub(super) fn groups_within(file_size: u64) -> impl Iterator<Item = u64> {
    (0..).take_while(move |&group| block(blocks_of(group).start) < file_size)
}

/// Returns the file offset of the database block with this number.
pub(super) fn block(number: u64) -> u64 {
    within(group_of(number), DATA + number % GROUP)
}

/// Returns the offset of a group's table.
pub(super) fn table(group: u64, slot: TableSlot) -> u64 {
    within(group, TABLE_COPIES + slot as u64)
}

/// Returns the offset of a block of the index.
pub(super) fn index_block(number: u64, slot: TableSlot) -> u64 {
    within(number, INDEX_COPIES + slot as u64)
}

fn within(group: u64, position: u64) -> u64 {
    PREAMBLE as u64 + (group * (DATA + GROUP) + position) * BLOCK_BYTES
}

/// Splits a read or write of the database into *runs*, each of which lies within one group and is thus contiguous in
/// the file. For each run, returns its block numbers and the corresponding byte range of the caller's buffer.
pub(super) fn runs(
    offset: u64,
    length: usize,
) -> io::Result<impl Iterator<Item = (Range<u64>, Range<usize>)>> {
    if offset % BLOCK_BYTES != 0 || length % BLOCK != 0 {
        let text = format!("an access of {length} bytes at {offset} is unaligned");
        return Err(io::Error::other(text));
    }
    let mut done = 0;
    Ok(std::iter::from_fn(move || {
        let first = (offset + done as u64) / BLOCK_BYTES;
        let left_in_group = usize::try_from(GROUP - first % GROUP).ok()?;
        let count = left_in_group.min((length - done) / BLOCK);
        let bytes = done..done + count * BLOCK;
        done = bytes.end;
        (count > 0).then_some((first..first + count as u64, bytes))
    }))
}
