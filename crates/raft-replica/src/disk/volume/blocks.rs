//! Defines the block size, and a set of block numbers.

use std::collections::BTreeMap;

use crate::storage::files::SECTOR;

pub(in crate::disk) const BLOCK: usize = 4096;
pub(in crate::disk) const BLOCK_BYTES: u64 = BLOCK as u64;

/// How many words of a bitmap are allocated together.
const WORDS: usize = 8;
const BLOCKS_PER_BITMAP: u64 = 64 * WORDS as u64;

/// A set of block numbers, stored as a sparse bitmap. It takes at most 8 MB of memory for a file of 100 GB.
#[derive(Clone, Debug, Default)]
pub(crate) struct BlockSet {
    bitmaps: BTreeMap<u64, [u64; WORDS]>,
    count: u64,
}

impl BlockSet {
    pub(in crate::disk) fn count(&self) -> u64 {
        self.count
    }

    pub(in crate::disk) fn contains(&self, block: u64) -> bool {
        let bitmap = self.bitmaps.get(&(block / BLOCKS_PER_BITMAP));
        bitmap.is_some_and(|words| words[word_of(block)] & bit_of(block) != 0)
    }

    pub(in crate::disk) fn last(&self) -> Option<u64> {
        let (position, _) = self.bitmaps.last_key_value()?;
        let first = position * BLOCKS_PER_BITMAP;
        (first..first + BLOCKS_PER_BITMAP).rfind(|&block| self.contains(block))
    }

    /// Adds a block to the set. Returns `false` if the set already contained the block.
    pub(in crate::disk) fn insert(&mut self, block: u64) -> bool {
        let words = self.bitmaps.entry(block / BLOCKS_PER_BITMAP).or_default();
        let word = &mut words[word_of(block)];
        let is_new = *word & bit_of(block) == 0;
        *word |= bit_of(block);
        self.count += u64::from(is_new);
        is_new
    }

    pub(in crate::disk) fn extend(&mut self, other: &Self) {
        for (&position, others) in &other.bitmaps {
            for (word, bits) in self.bitmaps.entry(position).or_default().iter_mut().zip(others) {
                self.count += u64::from((bits & !*word).count_ones());
                *word |= bits;
            }
        }
    }
}

fn word_of(block: u64) -> usize {
    (block % BLOCKS_PER_BITMAP / 64) as usize
}

fn bit_of(block: u64) -> u64 {
    1 << (block % 64)
}

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    const ZEROS: [u8; SECTOR] = [0; SECTOR];
    bytes.chunks(SECTOR).all(|chunk| *chunk == ZEROS[..chunk.len()])
}
