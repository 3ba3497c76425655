//! Bounds the memory that waits for one outgoing connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Counts the bodies that a connection holds, until the kernel takes them.
///
/// A peer may acknowledge frames that it does not read. That opens the window again and again, and
/// each time more frames would wait. To bound the memory, a body is [dropped](Self::admits) if it
/// does not fit.
///
/// All later bodies are dropped too, until nothing more is held. The peer cannot use them
/// without the dropped one. Also, scattered pieces could each keep a whole large message in memory,
/// although only the piece is counted.
pub(crate) struct Held {
    /// No other data depends on this number, so relaxed access is enough.
    bytes: Arc<AtomicUsize>,
    /// The limit in bytes. A single body may exceed it.
    limit: usize,
    full: bool,
}

/// Counts one body until it is dropped.
pub(crate) struct Counted {
    bytes: usize,
    sum: Arc<AtomicUsize>,
}

impl Held {
    /// Creates an empty count with a limit of `limit` bytes.
    pub(crate) fn new(limit: usize) -> Self {
        Self { bytes: Arc::default(), limit, full: false }
    }

    /// Returns whether no body is held.
    #[cfg(feature = "zmq")]
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) == 0
    }

    /// Returns whether there is space for another body of `len` bytes. There always is if nothing is
    /// held.
    pub(crate) fn admits(&mut self, len: usize) -> bool {
        let bytes = self.bytes.load(Ordering::Relaxed);
        self.full = bytes > 0 && (self.full || bytes.saturating_add(len) > self.limit);
        !self.full
    }

    /// Counts a body of `len` bytes until the result is dropped.
    pub(crate) fn count(&self, len: usize) -> Counted {
        self.bytes.fetch_add(len, Ordering::Relaxed);
        Counted { bytes: len, sum: self.bytes.clone() }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.sum.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_are_held_up_to_the_limit() {
        let mut held = Held::new(100);
        let mut counted = Vec::new();
        for _ in 0..5 {
            if held.admits(30) {
                counted.push(held.count(30));
            }
        }
        assert_eq!(counted.len(), 3);
    }

    #[test]
    fn a_single_body_may_exceed_the_limit() {
        let mut held = Held::new(100);
        assert!(held.admits(1_000));
        let _counted = held.count(1_000);
        assert!(!held.admits(1));
    }

    #[test]
    fn after_a_dropped_body_all_are_dropped_until_nothing_is_held() {
        let mut held = Held::new(100);
        let first = held.count(30);
        let second = held.count(60);
        assert!(!held.admits(30));
        drop(first);
        assert!(!held.admits(10));
        drop(second);
        assert!(held.admits(10));
    }
}
