//! Finds the pages that a checkpoint uses, so that they can be read in file order rather than in tree order.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use super::Forest;
use super::format::{PageReference, Widths};
use crate::disk::volume::View;
use crate::disk::volume::blocks::{BLOCK, BLOCK_BYTES, BlockSet};

/// The set of pages that are reachable from the roots of a view's database.
#[derive(Debug, Default)]
pub(crate) struct PageMap {
    blocks: BlockSet,
    /// The first block of each page, grouped by the key and value sizes that are needed to decode the page.
    starts: BTreeMap<Widths, BlockSet>,
}

impl PageMap {
    /// Builds the map by reading the branch pages of all trees, which are typically 1% of the pages. Leaves need to be
    /// read only in multimaps and in the directories of tables, because no other leaves refer to further pages.
    pub(crate) fn new(view: &View) -> io::Result<Self> {
        let forest = Forest::open(view)?;
        let mut map = Self::default();
        // All leaves of a B+tree are at the same depth, so only the height of a root must be measured. The height of
        // every other page is that of its parent minus one.
        let mut stack: Vec<_> = forest.roots.iter().map(|root| (root.clone(), None)).collect();
        while let Some((node, height)) = stack.pop() {
            forest.check_bounds(&node)?;
            if !map.insert(&node) {
                return Err(view.invalid_block(node.blocks.start));
            }
            let height = match height {
                Some(height) => height,
                None => forest.measure_height(&node)?,
            };
            if height > 0 || node.tree.is_nested() {
                let children = forest.read(&node)?.children;
                stack.extend(children.into_iter().map(|child| (child, height.checked_sub(1))));
            }
        }
        Ok(map)
    }

    /// Returns all blocks of all pages.
    pub(crate) fn blocks(&self) -> &BlockSet {
        &self.blocks
    }

    /// Reads the bytes that are in use within the range of blocks `wanted`. Returns one item for each page that has
    /// such bytes: the number of the block at which the bytes begin, and the bytes.
    pub(crate) fn read_used(
        &self,
        view: &View,
        wanted: Range<u64>,
    ) -> io::Result<Vec<(u64, Vec<u8>)>> {
        // A page of several blocks may begin before `wanted`. Search backwards for the start of that page.
        let mut earliest = wanted.start;
        while self.blocks.contains(earliest) && self.widths_at(earliest).is_none() {
            earliest -= 1;
        }
        let mut parts = Vec::new();
        for start in earliest..wanted.end {
            let Some(widths) = self.widths_at(start) else { continue };
            let Head { mut bytes, used_bytes } = Head::read(view, start, widths)?;
            let first = start.max(wanted.start);
            let end = wanted.end.min(start + used_bytes.div_ceil(BLOCK_BYTES));
            if first >= end {
                continue;
            }
            if first != start || bytes.len() as u64 != (end - first) * BLOCK_BYTES {
                bytes = view.read_blocks(first..end)?;
            }
            let length = used_bytes - (first - start) * BLOCK_BYTES;
            bytes.truncate(usize::try_from(length).unwrap_or(usize::MAX));
            parts.push((first, bytes));
        }
        Ok(parts)
    }

    /// Adds a page. Returns `false` if it overlaps another one.
    fn insert(&mut self, node: &PageReference) -> bool {
        self.starts.entry(node.tree.widths()).or_default().insert(node.blocks.start);
        for block in node.blocks.clone() {
            if !self.blocks.insert(block) {
                return false;
            }
        }
        true
    }

    /// Returns the key and value sizes of the page that begins at `block`, or `None` if no page begins there.
    fn widths_at(&self, block: u64) -> Option<Widths> {
        let found = self.starts.iter().find(|(_, starts)| starts.contains(block));
        found.map(|(widths, _)| *widths)
    }
}

/// The first blocks of a page, and how much of the whole page is in use.
struct Head {
    bytes: Vec<u8>,
    used_bytes: u64,
}

impl Head {
    fn read(view: &View, start: u64, widths: Widths) -> io::Result<Self> {
        let invalid = || view.invalid_block(start);
        let mut bytes = view.read_blocks(start..start + 1)?;
        let length = widths.head_length(&bytes).ok_or_else(invalid)?;
        if length > BLOCK {
            bytes = view.read_blocks(start..start + length.div_ceil(BLOCK) as u64)?;
        }
        let used_bytes = widths.used_length(&bytes).ok_or_else(invalid)? as u64;
        Ok(Self { bytes, used_bytes })
    }
}
