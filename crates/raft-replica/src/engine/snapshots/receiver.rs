//! Limits the chunks that wait for the disk of a follower.

use std::time::Duration;

use crate::engine::timer::Timer;

const MAX_QUEUED_CHUNKS: usize = 16;

/// The leader notices a dropped chunk, and sends it again.
#[derive(Debug, Default)]
pub(super) struct SnapshotReceiver {
    queued: usize,
    pause: Timer,
}

impl SnapshotReceiver {
    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.pause.tick(elapsed);
    }

    /// Returns whether another chunk may be written. If so, [`handle_written`](Self::handle_written) must follow.
    pub(super) fn admit(&mut self) -> bool {
        let has_capacity = self.queued < MAX_QUEUED_CHUNKS && !self.is_paused();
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
        assert!(jobs <= MAX_QUEUED_CHUNKS, "the queued chunks are unbounded");
    }
}
