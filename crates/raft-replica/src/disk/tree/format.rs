//! Decodes version 3 of redb's file format, which `docs/design.md` in the crate `redb` describes.
//!
//! A backup or a transfer can contain any bytes. Each function therefore returns `None` for a malformed input, and
//! never panics.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_128;

use crate::disk::volume::blocks::BLOCK;

/// The size of the header of a database.
pub(crate) const HEADER_BYTES: usize = SLOTS + 2 * SLOT_BYTES;

// Offsets in the header.
const FLAGS: usize = 9;
const PAGE_SIZE: usize = 12;
const REGION_HEADER_PAGES: usize = 16;
const REGION_DATA_PAGES: usize = 20;
const SLOTS: usize = 64;

// Offsets in a commit slot, the part of the header that describes one commit. Each root has a flag that says whether
// the root exists.
const SLOT_BYTES: usize = 128;
const USER_ROOT: Optional = Optional { flag: 1, value: 8 };
const SYSTEM_ROOT: Optional = Optional { flag: 2, value: 40 };
const SLOT_CHECKSUM: usize = 112;
const VERSION: u8 = 3;

/// The greatest valid order of a page, which takes `2^order` blocks. No page is larger than one of redb's regions,
/// which spans 4 GiB.
const MAX_ORDER: u64 = 20;

// The first byte of a page.
const LEAF: u8 = 1;
const BRANCH: u8 = 2;

// Sizes of the parts of a page.
const LEAF_PREFIX: usize = 4;
const BRANCH_PREFIX: usize = 8;
const OFFSET: usize = 4;
const PAGE_NUMBER: usize = 8;
const CHECKSUM: usize = 16;

// The values of the first byte of a table definition, and the offsets of the definition's fields.
const PLAIN_TABLE: u8 = 3;
const MULTIMAP_TABLE: u8 = 4;
const TABLE_ROOT: Optional = Optional { flag: 9, value: 10 };
const KEY_WIDTH: Optional = Optional { flag: 42, value: 43 };
const VALUE_WIDTH: Optional = Optional { flag: 47, value: 48 };

/// The tag byte which says that the values of a multimap key are stored in a separate tree, rather than inline. The
/// root of that tree follows the tag.
const SUBTREE: u8 = 3;

/// The part of the header that describes the latest commit.
pub(super) struct CommitHeader {
    pub geometry: Geometry,
    /// The roots of up to two directory trees. One lists the application's tables, and the other lists redb's internal
    /// tables.
    pub roots: Vec<PageReference>,
}

/// The sizes, in blocks, of the two parts of a region. redb divides its file into regions of equal size.
#[derive(Clone, Copy, Debug)]
pub(super) struct Geometry {
    region_header: u64,
    region_data: u64,
}

/// A pointer to a page, as stored in the parent page or in the header.
#[derive(Clone, Debug)]
pub(super) struct PageReference {
    pub blocks: Range<u64>,
    /// The XXH3-128 checksum of the bytes of the page that are in use.
    pub checksum: u128,
    pub tree: Tree,
}

/// The kind of a B+tree, which determines what its leaves contain.
#[derive(Clone, Copy, Debug)]
pub(super) enum Tree {
    /// The names and the definitions of tables.
    Directory,
    /// The rows of a table, or the values of one key of a multimap.
    Rows(Widths),
    /// The keys of a multimap. Each key is stored either with its values, or with the root of a separate tree that
    /// holds its values.
    Multimap(Widths),
}

/// The fixed sizes of a tree's keys and values, in bytes. `None` means that the size varies. In that case, each page
/// lists the offsets at which its keys or values end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Widths {
    key: Option<usize>,
    value: Option<usize>,
}

/// The location of an optional field: the offset of the flag that says whether it is present, and the offset of its
/// value.
#[derive(Clone, Copy)]
struct Optional {
    flag: usize,
    value: usize,
}

/// Returns the header's primary commit slot, which describes the latest commit. These bytes change with each durable
/// commit, and at no other time.
pub(crate) fn primary_slot(header: &[u8]) -> Option<&[u8]> {
    let number = usize::from(header.get(FLAGS)? & 1);
    header.get(SLOTS + number * SLOT_BYTES..)?.get(..SLOT_BYTES)
}

pub(super) fn is_leaf(page: &[u8]) -> bool {
    page.first() == Some(&LEAF)
}

impl CommitHeader {
    pub(super) fn decode(header: &[u8]) -> Option<Self> {
        let slot = primary_slot(header)?;
        let is_intact = xxh3_128(&slot[..SLOT_CHECKSUM]) == checksum_at(slot, SLOT_CHECKSUM)?;
        if !is_intact || slot[0] != VERSION || size_at(header, PAGE_SIZE)? != BLOCK {
            return None;
        }
        let geometry = Geometry {
            region_header: size_at(header, REGION_HEADER_PAGES)? as u64,
            region_data: size_at(header, REGION_DATA_PAGES)? as u64,
        };
        let mut roots = Vec::new();
        for root in [USER_ROOT, SYSTEM_ROOT] {
            if root.is_present(slot)? {
                roots.push(geometry.root_at(slot, root.value, Tree::Directory)?);
            }
        }
        Some(Self { geometry, roots })
    }
}

impl Geometry {
    /// Decodes a page number and the checksum that follows it.
    fn root_at(self, bytes: &[u8], offset: usize, tree: Tree) -> Option<PageReference> {
        let blocks = self.blocks_at(bytes, offset)?;
        Some(PageReference { blocks, checksum: checksum_at(bytes, offset + PAGE_NUMBER)?, tree })
    }

    /// Decodes a page number into the range of blocks that the page occupies.
    ///
    /// The lowest 20 bits hold the index of the page within its region, and the next 20 bits hold the region. The
    /// highest 5 bits hold the order. A page takes `2^order` blocks.
    fn blocks_at(self, bytes: &[u8], offset: usize) -> Option<Range<u64>> {
        const TWENTY_BITS: u64 = 0xf_ffff;
        let number = u64::from_le_bytes(array_at(bytes, offset)?);
        let order = number >> 59;
        if order > MAX_ORDER {
            return None;
        }
        let index = number & (TWENTY_BITS >> order);
        let region = (number >> 20) & TWENTY_BITS;
        let region_start = 1 + region * (self.region_header + self.region_data);
        let first = region_start + self.region_header + (index << order);
        Some(first..first + (1 << order))
    }
}

impl Tree {
    /// Returns the key and value sizes that are needed to decode the pages of this tree.
    pub(super) fn widths(self) -> Widths {
        match self {
            Self::Directory => Widths { key: None, value: None },
            Self::Rows(widths) => widths,
            Self::Multimap(widths) => Widths { value: None, ..widths },
        }
    }

    /// Returns whether the leaves of this tree can contain the roots of other trees.
    pub(super) fn is_nested(self) -> bool {
        !matches!(self, Self::Rows(_))
    }

    /// Returns the pages that a page of this tree refers to.
    pub(super) fn children(self, page: &[u8], geometry: Geometry) -> Option<Vec<PageReference>> {
        if !is_leaf(page) {
            return self.children_of_branch(page, geometry);
        }
        let mut roots = Vec::new();
        match self {
            Self::Rows(_) => {}
            Self::Directory => {
                for definition in self.widths().values(page)? {
                    if TABLE_ROOT.is_present(definition)? {
                        let tree = Self::of_table(definition)?;
                        roots.push(geometry.root_at(definition, TABLE_ROOT.value, tree)?);
                    }
                }
            }
            Self::Multimap(widths) => {
                let subtree = Self::Rows(Widths { key: widths.value, value: Some(0) });
                for values in self.widths().values(page)? {
                    if values.first() == Some(&SUBTREE) {
                        roots.push(geometry.root_at(values, 1, subtree)?);
                    }
                }
            }
        }
        Some(roots)
    }

    /// Decodes the children of a branch page. The page stores the checksums of all children first, followed by their
    /// page numbers.
    fn children_of_branch(self, page: &[u8], geometry: Geometry) -> Option<Vec<PageReference>> {
        let children = count(page)? + 1;
        let numbers = BRANCH_PREFIX + children * CHECKSUM;
        let child = |number| {
            let blocks = geometry.blocks_at(page, numbers + number * PAGE_NUMBER)?;
            let checksum = checksum_at(page, BRANCH_PREFIX + number * CHECKSUM)?;
            Some(PageReference { blocks, checksum, tree: self })
        };
        (0..children).map(child).collect()
    }

    fn of_table(definition: &[u8]) -> Option<Self> {
        let width = |field: Optional| match field.is_present(definition)? {
            true => size_at(definition, field.value).map(Some),
            false => Some(None),
        };
        let widths = Widths { key: width(KEY_WIDTH)?, value: width(VALUE_WIDTH)? };
        match *definition.first()? {
            PLAIN_TABLE => Some(Self::Rows(widths)),
            MULTIMAP_TABLE => Some(Self::Multimap(widths)),
            _ => None,
        }
    }
}

/// A page begins with its *head*, which contains the number of keys, the offsets of variable-sized keys and values, and
/// any child pointers. All keys follow the head. In a leaf, all values follow the keys.
impl Widths {
    /// Returns the size of the page's head in bytes. `page` needs to contain only the first block of the page.
    pub(super) fn head_length(self, page: &[u8]) -> Option<usize> {
        let count = count(page)?;
        match *page.first()? {
            LEAF => Some(LEAF_PREFIX + offsets(self.key, count) + offsets(self.value, count)),
            BRANCH => {
                let children = (count + 1) * (CHECKSUM + PAGE_NUMBER);
                Some(BRANCH_PREFIX + children + offsets(self.key, count))
            }
            _ => None,
        }
    }

    /// Returns how many bytes at the start of a page are in use. The bytes after them can contain remains of deleted
    /// rows. `page` needs to contain only the head of the page.
    pub(super) fn used_length(self, page: &[u8]) -> Option<usize> {
        let last = count(page)? - 1;
        let end = if is_leaf(page) { self.value_end(page, last)? } else { self.keys_end(page)? };
        (end >= self.head_length(page)?).then_some(end)
    }

    fn values(self, leaf: &[u8]) -> Option<Vec<&[u8]>> {
        let mut values = Vec::new();
        let mut start = self.keys_end(leaf)?;
        for number in 0..count(leaf)? {
            let end = self.value_end(leaf, number)?;
            values.push(leaf.get(start..end)?);
            start = end;
        }
        Some(values)
    }

    fn keys_end(self, page: &[u8]) -> Option<usize> {
        let count = count(page)?;
        let head = self.head_length(page)?;
        match self.key {
            Some(width) => head.checked_add(width.checked_mul(count)?),
            None if is_leaf(page) => size_at(page, LEAF_PREFIX + (count - 1) * OFFSET),
            None => size_at(page, head - OFFSET),
        }
    }

    fn value_end(self, leaf: &[u8], number: usize) -> Option<usize> {
        match self.value {
            Some(width) => self.keys_end(leaf)?.checked_add(width.checked_mul(number + 1)?),
            None => size_at(leaf, LEAF_PREFIX + offsets(self.key, count(leaf)?) + number * OFFSET),
        }
    }
}

impl Optional {
    fn is_present(self, bytes: &[u8]) -> Option<bool> {
        Some(*bytes.get(self.flag)? != 0)
    }
}

/// Returns the number of keys in a page. Returns `None` if that number is zero, because a valid page is never empty.
fn count(page: &[u8]) -> Option<usize> {
    let count = u16::from_le_bytes(array_at(page, 2)?);
    (count > 0).then_some(count.into())
}

/// Returns the size in bytes of the list of end offsets for `count` keys or values. Items with a fixed width need no
/// such list.
fn offsets(width: Option<usize>, count: usize) -> usize {
    if width.is_some() { 0 } else { count * OFFSET }
}

fn size_at(bytes: &[u8], offset: usize) -> Option<usize> {
    u32::from_le_bytes(array_at(bytes, offset)?).try_into().ok()
}

fn checksum_at(bytes: &[u8], offset: usize) -> Option<u128> {
    array_at(bytes, offset).map(u128::from_le_bytes)
}

fn array_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;

    /// The checksum of such a page would not cover its head, and a copy would lack a part of the head.
    #[test]
    fn a_page_that_ends_within_its_head_is_malformed() {
        let widths = Widths { key: Some(0), value: None };
        let leaf_ending_at = |end| [LEAF, 0, 1, 0, end, 0, 0, 0];
        assert_eq!(widths.used_length(&leaf_ending_at(8)), Some(8));
        assert_eq!(widths.used_length(&leaf_ending_at(7)), None);
    }

    #[test]
    fn no_page_makes_the_decoder_panic() {
        let geometry = Geometry { region_header: u32::MAX.into(), region_data: u32::MAX.into() };
        let mut random = Rng::with_seed(1);
        let mut decoded = 0;
        for _ in 0..20_000 {
            let mut width = || random.choice([None, Some(0), Some(60), Some(usize::MAX)]).unwrap();
            let widths = Widths { key: width(), value: width() };
            let trees = [Tree::Directory, Tree::Rows(widths), Tree::Multimap(widths)];
            let tree = random.choice(trees).unwrap();
            // Mostly zeros, so that some counts and offsets are plausible.
            let mut page = vec![0; random.usize(..200)];
            for byte in page.iter_mut().step_by(2) {
                *byte = random.choice([0, 0, 1, 2, 3, 4, 70, 255]).unwrap();
            }
            let length = tree.widths().used_length(&page);
            let children = tree.children(&page, geometry);
            decoded += usize::from(length.is_some() && children.is_some());
        }
        assert!(decoded > 100, "{decoded}");
    }
}
