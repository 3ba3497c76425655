//! Checksums of what the state machine responds. The servers compare them.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::id::Index;
use crate::timestamp::Timestamp;

/// How much time of the log a checksum covers, in microseconds.
const WINDOW: u64 = 10_000_000;

/// The checksum of the responses to a range of entries. If two servers compute different ones for the same range,
/// `apply` is not deterministic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checksum {
    pub first: Index,
    pub last: Index,
    pub value: u64,
}

/// The checksums of the last two windows.
///
/// The times of the entries decide where a window begins, so the servers need not agree about that. After a loaded
/// snapshot, the first window covers a different range than on other servers, and is not compared.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Checksums {
    /// The window before the current one.
    pub complete: Checksum,
    /// The current window, as far as the entries are applied.
    pub current: Checksum,
}

impl Checksum {
    fn after(index: Index) -> Self {
        Self { first: index + 1, last: index, value: 0 }
    }
}

impl Checksums {
    /// Begins after an entry.
    pub(crate) fn after(index: Index) -> Self {
        Self { complete: Checksum::after(index), current: Checksum::after(index) }
    }

    /// Adds an entry. `before` is the time of the entry before it.
    pub(crate) fn add_entry(&mut self, index: Index, before: Timestamp, time: Timestamp) {
        if before.0 / WINDOW != time.0 / WINDOW {
            self.complete = self.current;
            self.current = Checksum::after(self.current.last);
        }
        self.current.last = index;
    }

    /// Adds the response to the last entry.
    #[inline]
    pub(crate) fn add_response(&mut self, response: &[u8]) {
        self.current.value = xxh3_64_with_seed(response, self.current.value);
    }
}
