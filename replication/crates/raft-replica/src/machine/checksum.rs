//! Computes checksums of the state machine's responses. The servers compare them to detect an
//! `apply` that is not deterministic.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::id::Index;
use crate::timestamp::Timestamp;

/// The length of a *window*, the span of log time that one checksum covers, in microseconds.
const WINDOW: u64 = 10_000_000;

/// The checksum of the responses to a range of entries. If two servers compute different checksums
/// for the same range, `apply` is not deterministic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checksum {
    pub first: Index,
    pub last: Index,
    pub value: u64,
}

/// The checksums of the responses in the last two windows. A window is a span of 10 seconds of log
/// time.
///
/// The timestamps of the entries decide where a window begins, so all servers get the same windows
/// without coordination. After a server has loaded a snapshot, its first window may be incomplete.
/// That window covers a different range than on the other servers, so it is not compared.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Checksums {
    /// The window before the current one.
    pub complete: Checksum,
    /// The current window, up to the last applied entry.
    pub current: Checksum,
}

impl Checksum {
    fn after(index: Index) -> Self {
        Self { first: index + 1, last: index, value: 0 }
    }
}

impl Checksums {
    /// Returns empty checksums that begin with the entry after `index`.
    pub(crate) fn after(index: Index) -> Self {
        Self { complete: Checksum::after(index), current: Checksum::after(index) }
    }

    /// Adds the entry at `index` to the current window. If the entry's `time` lies in a different
    /// window than `before`, the time of the previous entry, the entry begins a new window instead.
    pub(crate) fn add_entry(&mut self, index: Index, before: Timestamp, time: Timestamp) {
        if before.0 / WINDOW != time.0 / WINDOW {
            self.complete = self.current;
            self.current = Checksum::after(self.current.last);
        }
        self.current.last = index;
    }

    /// Adds a response of the current entry to the checksum.
    #[inline]
    pub(crate) fn add_response(&mut self, response: &[u8]) {
        self.current.value = xxh3_64_with_seed(response, self.current.value);
    }
}
