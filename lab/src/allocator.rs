//! Gives the baselines of a benchmark the allocator that `raft-cluster` has.

use std::hint::black_box;

/// The library frees a block of this size when its first server starts.
const LARGE_BLOCK_BYTES: usize = 4 << 20;

/// Makes glibc keep freed memory, instead of returning it to the system.
///
/// glibc keeps the blocks that are smaller than the largest one that it has freed so far.
pub fn keep_freed_memory() {
    drop(black_box(Vec::<u8>::with_capacity(LARGE_BLOCK_BYTES)));
}
