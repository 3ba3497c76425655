//! Walks the B+trees of a redb database, without knowing the types of their keys and values.
//!
//! redb has no API that lists the pages of a commit, or that verifies them a few at a time. This module therefore
//! parses redb's [file format](format) itself. That adds no new dependency on the format, because our data directories
//! and backups contain redb's pages anyway. The module never changes a page.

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

/// The maximum depth of a page. redb limits a tree to 128 levels, and trees nest up to three deep: the directory of
/// tables, a table, and the values of one multimap key.
const MAX_DEPTH: usize = 3 * 128;

/// The position of a page, as the path from the roots: for each level, the number of the child that leads to the page.
///
/// A position from one checkpoint can be used with a later checkpoint. If pages were split or merged in between, the
/// position refers to a nearby page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position(Vec<usize>);

/// Verifies each page that the view's database uses, against the checksum stored in the parent page.
pub(super) fn check(view: &View) -> io::Result<()> {
    match verify_part(view, &Position::default(), view.length())? {
        None => Ok(()),
        // The walk has covered as many bytes as the database has, and pages still remain. This is possible only if
        // several parents refer to the same page.
        Some(_) => Err(view.invalid_block(0)),
    }
}

/// Verifies about `bytes` bytes of pages in depth-first order, starting at `from`. Returns the position of the next
/// page to verify, or `None` if no page is left.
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

/// All B+trees of the database in a view.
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

    /// Returns the height of a page, by following first children down to a leaf. A leaf has height 0.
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
    /// Verifies the pages in `siblings` and their descendants, and returns `Break` when `bytes_left` is used up.
    ///
    /// `from` is the path to the page at which to start, and its first element is an index into `siblings`. `height` is
    /// the height of the siblings, or `None` if they are roots, whose heights must be measured.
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
            // Do not charge `bytes_left` for the pages on the way down to the starting page. Otherwise they could use
            // up a small budget, and the walk would never advance.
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
            // Require all leaves of a tree to be at the same depth. `PageMap` assumes this, and skips reading the pages
            // at that depth. If one of them were a branch, the map would miss its children.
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
