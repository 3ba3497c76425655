//! Limits the snapshot chunks that a follower queues when they arrive faster than its disk can
//! write them.

use std::time::Duration;

use crate::engine::timer::Timer;

/// Counts the snapshot chunks that are queued for writing, and rejects further chunks when there
/// are too many. Dropping a chunk is safe, because the leader notices the gap and retransmits.
#[derive(Debug)]
pub(super) struct SnapshotReceiver {
    queued: usize,
    max_queued: usize,
    pause: Timer,
}

impl SnapshotReceiver {
    pub(super) fn new(max_queued: usize) -> Self {
        Self { queued: 0, max_queued, pause: Timer::default() }
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.pause.tick(elapsed);
    }

    /// Returns whether another chunk may be queued for writing, and if so, counts it as queued. The
    /// caller must call [`handle_written`](Self::handle_written) when that write has ended.
    pub(super) fn admit(&mut self) -> bool {
        let has_capacity = self.queued < self.max_queued && !self.is_paused();
        if has_capacity {
            self.queued += 1;
        }
        has_capacity
    }

    pub(super) fn is_paused(&self) -> bool {
        !self.pause.has_expired()
    }

    pub(super) fn handle_written(&mut self) {
        self.queued -= 1;
    }

    /// Rejects all chunks for the given time. The caller uses this after a chunk could not be
    /// written. Without the pause, the leader would keep retransmitting the snapshot at full speed
    /// to a follower whose disk is full, and would saturate the link.
    pub(super) fn pause(&mut self, time: Duration) {
        self.pause = Timer::after(time);
    }
}

#[cfg(test)]
impl SnapshotReceiver {
    pub(super) fn check_invariants(&self, jobs: usize) {
        assert_eq!(self.queued, jobs, "the queued chunks are miscounted");
        assert!(jobs <= self.max_queued, "the queued chunks are unbounded");
    }
}
