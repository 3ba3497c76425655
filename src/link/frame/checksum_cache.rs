//! Lets all peers of a broadcast share the checksums of its body.

use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};

use crate::link::FrameSizes;

/// The size of the pieces of a body that each have one cached checksum. It equals the size of a
/// fragment on a fast link.
const PIECE: usize = FrameSizes::DEFAULT.max;

/// Caches a checksum for each piece of a body. The checksum is computed when the piece is sent to
/// the first peer, and is reused for the other peers. A fragment that does not match a piece
/// exactly gets its checksum computed anew for each peer.
///
/// The cache is not part of a payload's content, so any two `ChecksumCache` compare as equal.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChecksumCache {
    /// The checksum of each piece, once it has been computed. `None` if the body's checksums are
    /// not cached.
    pieces: Option<Arc<[OnceLock<u32>]>>,
    /// The index in `pieces` at which this payload's bytes begin. It is 0 for a whole payload. A
    /// fragment shares `pieces` with the whole payload, and finds its own checksum at this index.
    #[cfg_attr(not(any(feature = "zmq", test)), expect(dead_code, reason = "TLS needs no sums"))]
    first: u32,
}

impl ChecksumCache {
    pub(crate) const NONE: Self = Self { pieces: None, first: 0 };

    /// Returns the cache for a whole body of `len` bytes.
    pub(crate) fn new(len: usize) -> Self {
        let pieces = (0..len.div_ceil(PIECE)).map(|_| OnceLock::new());
        Self { pieces: Some(pieces.collect()), first: 0 }
    }

    /// Returns the cache for a fragment that covers the bytes `start..end` of the body. `len` is
    /// the length of the whole body. The result is `NONE` unless the fragment is exactly one piece.
    pub(super) fn slice(&self, start: usize, end: usize, len: usize) -> Self {
        let is_piece = start.is_multiple_of(PIECE) && end == len.min(start + PIECE);
        match u32::try_from(start / PIECE) {
            Ok(first) if is_piece => Self { pieces: self.pieces.clone(), first },
            _ => Self::NONE,
        }
    }

    /// Returns the checksum of `body`. Calls `sum` to compute it only if it is not cached.
    #[cfg(any(feature = "zmq", test))]
    pub(crate) fn of(&self, body: &[u8], sum: impl FnOnce(&[u8]) -> u32) -> u32 {
        match self.pieces.as_ref().and_then(|pieces| pieces.get(self.first as usize)) {
            Some(piece) if body.len() <= PIECE => *piece.get_or_init(|| sum(body)),
            _ => sum(body),
        }
    }
}

impl PartialEq for ChecksumCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ChecksumCache {}

impl Hash for ChecksumCache {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use bytes::Bytes;

    use super::*;
    use crate::link::frame::{Payload, PayloadKind};

    #[test]
    fn each_piece_is_summed_once_and_any_other_fragment_gets_its_own_sum() {
        let len = 2 * PIECE + 100;
        let body: Bytes = (0..len).map(|index| (index / 999) as u8).collect();
        let whole = Payload::fragment(PayloadKind::Batch { envelopes: 1 }, len as u32, body);
        let payload = Payload { checksums: ChecksumCache::new(len), ..whole };
        let count_sums = |cuts: &[(usize, usize)]| {
            let computed = Cell::new(0);
            let sum = |body: &[u8]| {
                computed.set(computed.get() + 1);
                crc32fast::hash(body)
            };
            for &(offset, max) in cuts {
                let Payload { body, checksums, .. } = payload.slice(offset, max);
                assert_eq!(checksums.of(&body, sum), crc32fast::hash(&body), "at {offset}");
            }
            computed.get()
        };
        let pieces = [(0, PIECE), (PIECE, PIECE), (2 * PIECE, PIECE)];
        assert_eq!(count_sums(&pieces), 3);
        assert_eq!(count_sums(&pieces), 0);
        assert_eq!(count_sums(&[(0, 100), (100, PIECE), (2 * PIECE, 99), (0, len)]), 4);
    }
}
