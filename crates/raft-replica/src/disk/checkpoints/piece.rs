//! Cuts a checkpoint into [pieces](Piece) for a transfer or a backup, and validates received pieces.

use std::io::{self, ErrorKind};
use std::ops::Range;

use crate::disk::tree::{HEADER_BYTES, PageMap};
use crate::disk::volume::View;
use crate::disk::volume::blocks::{BLOCK, BLOCK_BYTES};
use crate::encoding::Slice;
use crate::storage::piece::{Piece, Run};

impl Piece {
    /// The maximum length of a piece, which equals the default size of a snapshot chunk. The limit bounds how much a
    /// receiver writes for a single piece.
    pub(in crate::disk) const MAX_BYTES: u64 = 256 << 10;
}

/// The bytes of a [`Run`], with their offset in the database as redb sees it, without the volume's own blocks.
pub(in crate::disk) struct PlacedRun<'a> {
    pub offset: u64,
    pub bytes: &'a [u8],
}

pub(in crate::disk) fn read(
    view: &View,
    pages: &PageMap,
    offset: u64,
    length: u64,
) -> io::Result<Piece> {
    let blocks = blocks_ending_within(offset, length);
    let mut runs = Vec::new();
    if blocks.contains(&0) {
        runs.push(Run { block: 0, bytes: Slice(view.header().to_vec().into()) });
    }
    for (block, bytes) in pages.read_used(view, blocks)? {
        runs.push(Run { block, bytes: Slice(bytes.into()) });
    }
    Ok(Piece { length, runs })
}

/// Computes where each run of a piece belongs in the database, given that the piece begins at `offset`. Fails with
/// `InvalidData` if the piece is malformed, for example if a run lies outside the piece's range.
pub(in crate::disk) fn place(
    piece: &Piece,
    offset: u64,
) -> io::Result<impl Iterator<Item = PlacedRun<'_>>> {
    let blocks = blocks_ending_within(offset, piece.length);
    let fits = |&Run { block, bytes: Slice(ref bytes) }: &Run| {
        let count = bytes.len().div_ceil(BLOCK) as u64;
        let is_inside = blocks.contains(&block) && count <= blocks.end - block;
        is_inside && (block != 0 || bytes.len() == HEADER_BYTES)
    };
    if piece.length > Piece::MAX_BYTES || !piece.runs.iter().all(fits) {
        return Err(io::Error::new(ErrorKind::InvalidData, "a piece of the database is malformed"));
    }
    let runs = piece.runs.iter();
    Ok(runs.map(|run| PlacedRun { offset: run.block * BLOCK_BYTES, bytes: &run.bytes.0 }))
}

fn blocks_ending_within(offset: u64, length: u64) -> Range<u64> {
    offset / BLOCK_BYTES..offset.saturating_add(length) / BLOCK_BYTES
}
