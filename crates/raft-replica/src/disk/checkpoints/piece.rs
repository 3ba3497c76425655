//! Transfers and backups carry a database as a sequence of pieces.

use std::io::{self, ErrorKind};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::disk::tree::{HEADER_BYTES, PageMap};
use crate::disk::volume::View;
use crate::disk::volume::blocks::{BLOCK, BLOCK_BYTES};
use crate::encoding::Slice;

/// A part of a plain file of redb. It has only the used bytes of reachable pages, and all other bytes count as zeros.
///
/// A piece has the blocks that end within its bytes. It thus consists of whole blocks, wherever the sender cuts the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Piece {
    /// How many bytes of the file the piece stands for.
    length: u64,
    runs: Vec<Run>,
}

/// Bytes that begin at a block. Those at block 0 are the header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    block: u64,
    bytes: Slice,
}

impl Run {
    /// Returns the offset of the bytes in the plain file.
    pub(crate) fn offset(&self) -> u64 {
        self.block * BLOCK_BYTES
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes.0
    }
}

impl Piece {
    /// The size of a chunk. It bounds what a single piece can make its receiver write.
    pub(crate) const MAX_BYTES: u64 = 256 << 10;

    pub(super) fn read(view: &View, pages: &PageMap, offset: u64, length: u64) -> io::Result<Self> {
        let blocks = blocks_ending_within(offset, length);
        let mut runs = Vec::new();
        if blocks.contains(&0) {
            runs.push(Run { block: 0, bytes: Slice(view.header().to_vec().into()) });
        }
        for (block, bytes) in pages.read_used(view, blocks)? {
            runs.push(Run { block, bytes: Slice(bytes.into()) });
        }
        Ok(Self { length, runs })
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// Returns the runs of the piece at an offset. Fails with `InvalidData` if one lies outside of the piece.
    pub(crate) fn runs(&self, offset: u64) -> io::Result<&[Run]> {
        let blocks = blocks_ending_within(offset, self.length);
        let fits = |&Run { block, bytes: Slice(ref bytes) }: &Run| {
            let count = bytes.len().div_ceil(BLOCK) as u64;
            let is_inside = blocks.contains(&block) && count <= blocks.end - block;
            is_inside && (block != 0 || bytes.len() == HEADER_BYTES)
        };
        if self.length > Self::MAX_BYTES || !self.runs.iter().all(fits) {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                "a piece of the database is malformed",
            ));
        }
        Ok(&self.runs)
    }
}

fn blocks_ending_within(offset: u64, length: u64) -> Range<u64> {
    offset / BLOCK_BYTES..offset.saturating_add(length) / BLOCK_BYTES
}
