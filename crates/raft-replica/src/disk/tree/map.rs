//! Finds the pages that a checkpoint reaches, so that they can be read in the order of the file.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use super::Forest;
use super::format::{PageReference, Widths};
use crate::disk::volume::View;
use crate::disk::volume::blocks::{BLOCK, BLOCK_BYTES, BlockSet};

/// The reachable pages of a view.
#[derive(Debug, Default)]
pub(crate) struct PageMap {
    blocks: BlockSet,
    /// The first block of each page, by the widths that it takes to decode the page.
    starts: BTreeMap<Widths, BlockSet>,
}

impl PageMap {
    /// Reads the branches of all trees, which are typically a hundredth of the pages. It reads the leaves only of multimaps
    /// and directories, since others refer to no page.
    pub(crate) fn new(view: &View) -> io::Result<Self> {
        let forest = Forest::open(view)?;
        let mut map = Self::default();
        // All leaves of a B+tree are at the same depth. The height of a page is therefore known, except for a root.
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

    /// Reads the used bytes of the pages, as far as they lie within some blocks. Returns each part with its first block.
    pub(crate) fn read_used(
        &self,
        view: &View,
        wanted: Range<u64>,
    ) -> io::Result<Vec<(u64, Vec<u8>)>> {
        // A large page may begin before the wanted blocks.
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

    /// Returns the widths of the page that begins at a block, if one does.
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
