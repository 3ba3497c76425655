//! Limits the memory used by frames that are queued on one outgoing connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Counts the bytes of the frame bodies that a connection has queued but not yet written to the
/// kernel.
///
/// The send window, which limits unacknowledged bytes, does not bound this queue. A faulty peer
/// could acknowledge frames without reading them, and each acknowledgement would let this server
/// queue more frames. So the connection [drops](Self::admits) a body that would exceed the limit.
///
/// After one body is dropped, all later bodies are dropped too, until the queue is empty. There are
/// two reasons. First, the peer cannot use the later bodies without the dropped one. Second, a body
/// may be a slice of a large message, and then keeps the whole message in memory although only the
/// slice is counted. Admitting scattered slices of many messages could therefore use far more
/// memory than the limit.
pub(crate) struct QueuedBytes {
    /// The number of queued bytes. The counter does not synchronize any other data, so relaxed
    /// ordering is enough.
    bytes: Arc<AtomicUsize>,
    /// How many bytes of frame bodies the connection is allowed to queue. An empty queue accepts
    /// even a larger body, which could otherwise never be sent.
    limit: usize,
    full: bool,
}

/// Counts one queued frame body against its connection's memory limit (see `QueuedBytes`), until
/// this guard is dropped.
pub(crate) struct QueuedBytesGuard {
    bytes: usize,
    sum: Arc<AtomicUsize>,
}

impl QueuedBytes {
    /// Creates the counter for a connection that may queue `limit` bytes of frame bodies.
    pub(crate) fn new(limit: usize) -> Self {
        Self { bytes: Arc::default(), limit, full: false }
    }

    /// Returns whether the connection has no frame bodies queued.
    #[cfg(feature = "zmq")]
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) == 0
    }

    /// Returns whether the connection is allowed to queue another frame body of `len` bytes. An
    /// empty queue admits a body of any size. Once a body was dropped, no other is admitted until
    /// the queue is empty, because the peer cannot use later bodies without the dropped one.
    pub(crate) fn admits(&mut self, len: usize) -> bool {
        let bytes = self.bytes.load(Ordering::Relaxed);
        self.full = bytes > 0 && (self.full || bytes.saturating_add(len) > self.limit);
        !self.full
    }

    /// Adds `len` bytes to the count, until the returned guard is dropped.
    pub(crate) fn count(&self, len: usize) -> QueuedBytesGuard {
        self.bytes.fetch_add(len, Ordering::Relaxed);
        QueuedBytesGuard { bytes: len, sum: self.bytes.clone() }
    }
}

impl Drop for QueuedBytesGuard {
    fn drop(&mut self) {
        self.sum.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_are_queued_up_to_the_limit() {
        let mut queued_bytes = QueuedBytes::new(100);
        let mut guards = Vec::new();
        for _ in 0..5 {
            if queued_bytes.admits(30) {
                guards.push(queued_bytes.count(30));
            }
        }
        assert_eq!(guards.len(), 3);
    }

    #[test]
    fn a_single_body_may_exceed_the_limit() {
        let mut queued_bytes = QueuedBytes::new(100);
        assert!(queued_bytes.admits(1_000));
        let _guard = queued_bytes.count(1_000);
        assert!(!queued_bytes.admits(1));
    }

    #[test]
    fn after_a_dropped_body_all_are_dropped_until_nothing_is_queued() {
        let mut queued_bytes = QueuedBytes::new(100);
        let first = queued_bytes.count(30);
        let second = queued_bytes.count(60);
        assert!(!queued_bytes.admits(30));
        drop(first);
        assert!(!queued_bytes.admits(10));
        drop(second);
        assert!(queued_bytes.admits(10));
    }
}
