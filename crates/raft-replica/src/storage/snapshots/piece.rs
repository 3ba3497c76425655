//! The format in which snapshot transfers and backups carry an on-disk state machine. The database file is cut into
//! byte ranges, which are called pieces.
//!
//! This module defines only the format. It does not depend on the feature `redb`, because a program that was built
//! without that feature must still be able to verify a backup.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::encoding::{Slice, encode};

/// A byte range of a redb database file, in a sparse encoding. `runs` stores only the bytes that are in use within the
/// database's live pages. All other bytes of the range count as zeros.
///
/// If a range ends in the middle of a block, that block belongs to the next piece. Each piece therefore consists of
/// whole blocks, wherever the sender cuts the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Piece {
    /// The length of the byte range, including the bytes that `runs` leaves out.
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
