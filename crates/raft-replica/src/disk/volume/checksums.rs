//! The tree of checksums over the blocks of a volume (a Merkle tree).
//!
//! ```text
//! root ──▶ index ──▶ a table for each group ──▶ 512 blocks
//! ```
//!
//! Each level stores the checksums of the level below it. An outdated block therefore passes verification only if the
//! root is outdated as well. In that case the whole volume is at an earlier checkpoint, which the server detects with
//! the help of the log's notes file.
//!
//! The root and the index stay in memory. The index takes 4 KiB per GiB of database. All checksums are XXH3-64, and
//! numbers are little-endian.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::blocks::{BLOCK, BLOCK_BYTES};
use super::layout::{self, GROUP, TableSlot};
use crate::storage::files::SECTOR;
use crate::storage::record;

/// The size of an entry in a table or in the index.
const ENTRY: usize = 8;
const _: () = assert!(GROUP * ENTRY as u64 == BLOCK_BYTES);

/// Provides the raw bytes of the file, either as they are now or as they were when a view was frozen.
pub(super) trait BlockSource {
    fn read_unverified(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Returns the error for a block of the file that does not match its checksum.
    fn mismatch(&self, offset: u64) -> io::Error;
}

/// A durable state of a volume.
#[derive(Debug, Default)]
pub(super) struct Commit {
    pub root: Root,
    pub index: TableIndex,
}

/// The root of the checksum tree, and the only part of a commit that is overwritten in place. It is stored as a
/// [record] that fits into one disk sector, so a power cut cannot leave it half written.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Root {
    /// The header of the database. The volume stores it here instead of in block 0 of the database.
    pub header: Vec<u8>,
    /// The length of the database in bytes.
    pub length: u64,
    index_slot: TableSlot,
    index_blocks: u64,
    pub index_checksum: u64,
}

/// Maps each group of blocks to the id of its checksum table. If a group has no entry, all its blocks are holes.
#[derive(Clone, Debug, Default)]
pub(super) struct TableIndex(BTreeMap<u64, TableId>);

/// Identifies a checksum table by its own checksum, with two bits changed. Bit 0 says which of the table's two slots in
/// the file holds it. Bit 1 is always set, so that an id is never zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TableId(NonZeroU64);

/// The checksums of the blocks of a group.
pub(super) struct ChecksumTable([u8; BLOCK]);

/// The checksum of a block. It is seeded with the block number, so a block that was written to the wrong place fails
/// verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BlockChecksum(u64);

impl Commit {
    pub(super) fn read(source: &impl BlockSource) -> io::Result<Self> {
        let mut sector = [0; SECTOR];
        source.read_unverified(&mut sector, layout::ROOT)?;
        let root: Root = record::read(&sector, 0).ok_or_else(|| source.mismatch(layout::ROOT))?;

        let mut bytes = Vec::new();
        for number in 0..root.index_blocks {
            let mut block = [0; BLOCK];
            let offset = layout::index_block(number, root.index_slot);
            source.read_unverified(&mut block, offset)?;
            bytes.extend_from_slice(&block);
        }
        if xxh3_64(&bytes) != root.index_checksum {
            return Err(source.mismatch(layout::index_block(0, root.index_slot)));
        }
        Ok(Self { root, index: TableIndex::decode(&bytes) })
    }

    /// Builds the commit that follows this one. The new commit's index goes into the slot that this commit does not
    /// use.
    pub(super) fn successor(&self, header: &[u8], length: u64, index: TableIndex) -> Self {
        let bytes = index.encode();
        let root = Root {
            header: header.to_vec(),
            length,
            index_slot: self.root.index_slot.other(),
            index_blocks: (bytes.len() / BLOCK) as u64,
            index_checksum: xxh3_64(&bytes),
        };
        Self { root, index }
    }

    /// Returns the blocks of the index, each with its offset in the file.
    pub(super) fn index_blocks(&self) -> Vec<(u64, Vec<u8>)> {
        let offsets = (0..).map(|number| layout::index_block(number, self.root.index_slot));
        offsets.zip(self.index.encode().chunks(BLOCK).map(<[u8]>::to_vec)).collect()
    }
}

impl Root {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut block = record::to_vec(self, 0);
        assert!(block.len() <= SECTOR, "a power cut could tear a root of {} bytes", block.len());
        block.resize(BLOCK, 0);
        block
    }
}

impl TableIndex {
    /// Returns the groups that have a table.
    pub(super) fn groups(&self) -> impl Iterator<Item = u64> {
        self.0.keys().copied()
    }

    pub(super) fn get(&self, group: u64) -> Option<TableId> {
        self.0.get(&group).copied()
    }

    pub(super) fn set(&mut self, group: u64, id: TableId) {
        self.0.insert(group, id);
    }

    /// Keeps only the first `groups` groups. All blocks of the later groups then count as holes.
    pub(super) fn truncate(&mut self, groups: u64) {
        self.0.retain(|&group, _| group < groups);
    }

    /// Returns the slot to which a new version of the group's table can be written, without overwriting the version
    /// that this index refers to.
    pub(super) fn spare_slot(&self, group: u64) -> TableSlot {
        self.get(group).map_or(TableSlot::First, |id| id.slot().other())
    }

    /// Encodes the index as one entry per group, padded to whole blocks. The entry of a group without a table is zero.
    fn encode(&self) -> Vec<u8> {
        let end = self.0.last_key_value().map_or(0, |(last, _)| last + 1);
        let entries = (0..end).map(|group| self.get(group).map_or(0, |TableId(bits)| bits.get()));
        let mut bytes: Vec<u8> = entries.flat_map(u64::to_le_bytes).collect();
        bytes.resize(bytes.len().next_multiple_of(BLOCK), 0);
        bytes
    }

    fn decode(bytes: &[u8]) -> Self {
        let entries = (0..).zip(bytes.chunks_exact(ENTRY).map(decode_entry));
        let ids =
            entries.filter_map(|(group, bits)| Some((group, TableId(NonZeroU64::new(bits)?))));
        Self(ids.collect())
    }
}

impl TableId {
    /// Returns the offset of the table in the file.
    pub(super) fn offset(self, group: u64) -> u64 {
        layout::table(group, self.slot())
    }

    fn slot(self) -> TableSlot {
        if self.0.get() & 1 == 0 { TableSlot::First } else { TableSlot::Second }
    }
}

impl ChecksumTable {
    /// Reads and verifies the table of a group. If `id` is `None`, returns a table that lists every block as a hole.
    pub(super) fn read(
        source: &impl BlockSource,
        group: u64,
        id: Option<TableId>,
    ) -> io::Result<Self> {
        let mut table = Self([0; BLOCK]);
        let Some(id) = id else { return Ok(table) };
        source.read_unverified(&mut table.0, id.offset(group))?;
        if table.id(id.slot()) != id {
            return Err(source.mismatch(id.offset(group)));
        }
        Ok(table)
    }

    pub(super) fn id(&self, slot: TableSlot) -> TableId {
        const ALWAYS_SET: NonZeroU64 = NonZeroU64::new(2).unwrap();
        TableId(ALWAYS_SET | (xxh3_64(&self.0) & !1) | slot as u64)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn get(&self, block: u64) -> BlockChecksum {
        BlockChecksum(decode_entry(&self.0[entry_of(block)]))
    }

    pub(super) fn set(&mut self, block: u64, BlockChecksum(bits): BlockChecksum) {
        self.0[entry_of(block)].copy_from_slice(&bits.to_le_bytes());
    }

    /// Reads and verifies blocks of this table's group. A block that the table lists as a hole is returned as zeros,
    /// whatever the file contains at that offset.
    pub(super) fn read_blocks(
        &self,
        source: &impl BlockSource,
        blocks: Range<u64>,
        mut buffer: &mut [u8],
    ) -> io::Result<()> {
        let is_hole = |block: u64| self.get(block) == BlockChecksum::HOLE;
        let mut first = blocks.start;
        while first < blocks.end {
            let alike = (first..blocks.end).take_while(|&block| is_hole(block) == is_hole(first));
            let count = alike.count();
            let (run, rest) = buffer.split_at_mut(count * BLOCK);
            if is_hole(first) {
                run.fill(0);
            } else {
                self.read_run(source, first, run)?;
            }
            first += count as u64;
            buffer = rest;
        }
        Ok(())
    }

    fn read_run(&self, source: &impl BlockSource, first: u64, run: &mut [u8]) -> io::Result<()> {
        source.read_unverified(run, layout::block(first))?;
        for (number, block) in (first..).zip(run.chunks(BLOCK)) {
            if BlockChecksum::of(number, block) != self.get(number) {
                return Err(source.mismatch(layout::block(number)));
            }
        }
        Ok(())
    }
}

impl BlockChecksum {
    /// Stands for a block that was never written, or was discarded.
    pub(super) const HOLE: Self = Self(0);

    pub(super) fn of(number: u64, block: &[u8]) -> Self {
        Self(xxh3_64_with_seed(block, number).max(1))
    }
}

fn entry_of(block: u64) -> Range<usize> {
    let start = (block % GROUP) as usize * ENTRY;
    start..start + ENTRY
}

fn decode_entry(bytes: &[u8]) -> u64 {
    let mut entry = [0; ENTRY];
    entry.copy_from_slice(bytes);
    u64::from_le_bytes(entry)
}
