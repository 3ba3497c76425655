//! Recomputes the checksums in a redb file that a fuzzer has changed. Without this, the parser would reject every
//! changed page because of its checksum, and the fuzzer would never reach the rest of the parser.

use std::collections::BTreeSet;
use std::ops::Range;

use xxhash_rust::xxh3::xxh3_128;

use super::format::{CommitHeader, Geometry, HEADER_BYTES, PageReference, primary_slot};
use crate::disk::volume::blocks::BLOCK_BYTES;

/// Corrects the checksum of the header, and the checksums of all reachable pages that can be decoded.
pub(in crate::disk) fn correct_checksums(file: &mut [u8]) {
    correct_slot(file);
    let Some(CommitHeader { geometry, roots }) = CommitHeader::decode(file) else { return };
    let mut forger = Forger { file, geometry, visited: BTreeSet::new() };
    for root in &roots {
        forger.correct_tree(root, 0..HEADER_BYTES);
    }
    correct_slot(file);
}

fn correct_slot(file: &mut [u8]) {
    if let Some((content, checksum)) = primary_slot(file).and_then(<[u8]>::split_last_chunk) {
        let old = u128::from_le_bytes(*checksum);
        let new = xxh3_128(content);
        replace(&mut file[..HEADER_BYTES], old, new);
    }
}

struct Forger<'a> {
    file: &'a mut [u8],
    geometry: Geometry,
    /// The first block of each page that was visited. This prevents endless recursion if forged pages form a cycle.
    visited: BTreeSet<u64>,
}

impl Forger<'_> {
    /// Corrects the checksums of a page's descendants, and then the checksum of the page itself. `parent` is the byte
    /// range of the parent page or the header, which is where the page's own checksum is stored.
    fn correct_tree(&mut self, node: &PageReference, parent: Range<usize>) {
        let Some(bytes) = self.locate(node) else { return };
        if self.visited.insert(node.blocks.start) {
            let children = node.tree.children(&self.file[bytes.clone()], self.geometry);
            for child in children.unwrap_or_default() {
                self.correct_tree(&child, bytes.clone());
            }
        }
        let page = &self.file[bytes];
        let length = node.tree.widths().used_length(page);
        if let Some(used) = length.and_then(|length| page.get(..length)) {
            let checksum = xxh3_128(used);
            replace(&mut self.file[parent], node.checksum, checksum);
        }
    }

    /// Returns the byte range of a page, or `None` if the page does not lie within the file.
    fn locate(&self, node: &PageReference) -> Option<Range<usize>> {
        let offset = |block: u64| usize::try_from(block.checked_mul(BLOCK_BYTES)?).ok();
        let bytes = offset(node.blocks.start)?..offset(node.blocks.end)?;
        (bytes.end <= self.file.len()).then_some(bytes)
    }
}

/// Replaces the first occurrence of the checksum `old` in `bytes` with `new`. Searching for the value is simpler than
/// writing a second parser that reports the offset of each checksum.
fn replace(bytes: &mut [u8], old: u128, new: u128) {
    if old == new {
        return;
    }
    let old = old.to_le_bytes();
    if let Some(offset) = bytes.windows(old.len()).position(|window| window == old) {
        bytes[offset..][..old.len()].copy_from_slice(&new.to_le_bytes());
    }
}
