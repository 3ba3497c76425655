//! Transfers and backups carry the state of a machine on disk as a sequence of pieces.
//!
//! This is only their format, which a program needs to verify a backup even without the feature `redb`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::encoding::{Slice, encode};

/// A byte range of a redb database file, in a sparse encoding. Only the used bytes of pages that the database refers to
/// are stored, in `runs`. All other bytes of the range count as zeros.
///
/// If a range ends in the middle of a block, that block belongs to the next piece. Each piece therefore consists of
/// whole blocks, wherever the sender cuts the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Piece {
    /// How many bytes of the file the piece stands for.
    pub length: u64,
    pub runs: Vec<Run>,
}

/// Consecutive bytes that begin at the start of a 4 KiB block. The run at block 0 is the header of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    pub block: u64,
    pub bytes: Slice,
}

impl Piece {
    /// Returns the piece as the data of a chunk.
    pub(crate) fn to_chunk(&self) -> Bytes {
        let mut data = Vec::new();
        encode(self, &mut data);
        data.into()
    }
}
