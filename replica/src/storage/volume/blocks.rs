//! Splits a range of bytes into blocks.

use std::ops::Range;

pub(in crate::storage) const BLOCK: usize = 4096;
pub(in crate::storage) const BLOCK_BYTES: u64 = BLOCK as u64;

/// The bytes that a buffer and a block of the file have in common.
#[derive(Clone, Debug)]
pub(in crate::storage) struct Part {
    pub block: u64,
    pub in_block: Range<usize>,
    pub in_buffer: Range<usize>,
}

/// Returns the parts of a buffer with this length, which belongs at an offset of a file.
pub(in crate::storage) fn parts(offset: u64, length: usize) -> impl Iterator<Item = Part> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let position = offset + done as u64;
        let start = (position % BLOCK_BYTES) as usize;
        let count = (BLOCK - start).min(length - done);
        let part = Part {
            block: position / BLOCK_BYTES,
            in_block: start..start + count,
            in_buffer: done..done + count,
        };
        done += count;
        (count > 0).then_some(part)
    })
}
