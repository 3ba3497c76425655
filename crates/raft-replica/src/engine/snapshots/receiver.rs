//! Limits the chunks that wait for the disk of a follower.

use std::time::Duration;

use crate::engine::timer::Timer;

/// The leader notices a dropped chunk, and sends it again.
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

    /// Returns whether another chunk may be written. If so, [`handle_written`](Self::handle_written) must follow.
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

    /// Drops all chunks for a while, so that a full disk does not keep the link busy.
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
