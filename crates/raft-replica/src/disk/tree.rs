//! Walks the B+trees of a redb database, without knowing the types of their keys and values.
//!
//! redb cannot tell which pages a commit reaches, and it can verify them only all at once. This module therefore reads its
//! [file format](format), which is part of our own format anyway. It never changes a page.

#[cfg(feature = "internals")]
pub(super) mod forgery;
mod format;
mod map;

use std::io;
use std::ops::ControlFlow;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use self::format::{CommitHeader, Geometry, PageReference};
pub(super) use self::format::{HEADER_BYTES, primary_slot};
pub(super) use self::map::PageMap;
use super::volume::View;
use super::volume::blocks::BLOCK_BYTES;

/// redb limits a tree to 128 levels. A path leads through the directory of the tables, a table, and the values of one key.
const MAX_DEPTH: usize = 3 * 128;

/// The position of a page in the trees: for each level, the number of the child that leads to the page.
///
/// A position is valid for any checkpoint. After pages were split or merged, it names a page nearby.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position(Vec<usize>);

/// Verifies each page that a view reaches, against the checksum in its parent.
pub(super) fn check(view: &View) -> io::Result<()> {
    match verify_part(view, &Position::default(), view.length())? {
        None => Ok(()),
        // The pages are larger than the database, so several parents must refer to the same page.
        Some(_) => Err(view.invalid_block(0)),
    }
}

/// Verifies about this many bytes of pages, depth first. Returns the position of the next page, or `None` at the end.
pub(super) fn verify_part(
    view: &View,
    from: &Position,
    bytes: u64,
) -> io::Result<Option<Position>> {
    let forest = Forest::open(view)?;
    let mut walk = Walk { forest: &forest, path: Vec::new(), bytes_left: bytes };
    let flow = walk.visit(&forest.roots, None, &from.0)?;
    Ok(flow.is_break().then_some(Position(walk.path)))
}

/// The trees of a view.
struct Forest<'a> {
    view: &'a View,
    geometry: Geometry,
    roots: Vec<PageReference>,
}

/// A page that matches the checksum in its parent.
struct Page {
    is_leaf: bool,
    /// The children of a branch, or the roots of the trees that a leaf refers to.
    children: Vec<PageReference>,
}

impl<'a> Forest<'a> {
    fn open(view: &'a View) -> io::Result<Self> {
        let header = CommitHeader::decode(view.header()).ok_or_else(|| view.invalid_block(0))?;
        Ok(Self { view, geometry: header.geometry, roots: header.roots })
    }

    fn read(&self, node: &PageReference) -> io::Result<Page> {
        let invalid = || self.view.invalid_block(node.blocks.start);
        self.check_bounds(node)?;
        let bytes = self.view.read_blocks(node.blocks.clone())?;
        let length = node.tree.widths().used_length(&bytes).ok_or_else(invalid)?;
        let used = bytes.get(..length).ok_or_else(invalid)?;
        if xxh3_128(used) != node.checksum {
            return Err(invalid());
        }
        let children = node.tree.children(used, self.geometry).ok_or_else(invalid)?;
        Ok(Page { is_leaf: format::is_leaf(used), children })
    }

    /// Returns how many levels lie between a page and the first leaf below it.
    fn measure_height(&self, root: &PageReference) -> io::Result<usize> {
        let mut page = self.read(root)?;
        for height in 0..MAX_DEPTH {
            match page.children.first() {
                Some(child) if !page.is_leaf => page = self.read(child)?,
                _ => return Ok(height),
            }
        }
        Err(self.view.invalid_block(root.blocks.start))
    }

    fn check_bounds(&self, node: &PageReference) -> io::Result<()> {
        if node.blocks.end > self.view.length() / BLOCK_BYTES {
            return Err(self.view.invalid_block(0));
        }
        Ok(())
    }
}

struct Walk<'a> {
    forest: &'a Forest<'a>,
    /// The position of the current page.
    path: Vec<usize>,
    bytes_left: u64,
}

impl Walk<'_> {
    /// Verifies siblings and all pages below them, beginning at a position relative to them. Roots have no known height.
    fn visit(
        &mut self,
        siblings: &[PageReference],
        height: Option<usize>,
        from: &[usize],
    ) -> io::Result<ControlFlow<()>> {
        let (&first, mut below) = from.split_first().unwrap_or((&0, &[]));
        for (number, node) in siblings.iter().enumerate().skip(first) {
            self.path.push(number);
            if self.path.len() > MAX_DEPTH {
                return Err(self.forest.view.invalid_block(0));
            }
            // The ancestors of the first page do not count, so that each part advances.
            if below.is_empty() {
                if self.bytes_left == 0 {
                    return Ok(ControlFlow::Break(()));
                }
                let bytes = (node.blocks.end - node.blocks.start) * BLOCK_BYTES;
                self.bytes_left = self.bytes_left.saturating_sub(bytes);
            }
            let page = self.forest.read(node)?;
            let height = match height {
                Some(height) => height,
                None if page.is_leaf => 0,
                None => self.forest.measure_height(node)?,
            };
            // A `PageMap` would miss the pages below a branch that stands in the place of a leaf.
            if page.is_leaf != (height == 0) {
                return Err(self.forest.view.invalid_block(node.blocks.start));
            }
            if self.visit(&page.children, height.checked_sub(1), below)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
            below = &[];
            self.path.pop();
        }
        Ok(ControlFlow::Continue(()))
    }
}
