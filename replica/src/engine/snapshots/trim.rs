//! Paces the trims of a database on a short disk. Each one reads the whole database.

use std::time::Duration;

use crate::engine::settings::Settings;
use crate::engine::timer::Timer;
use crate::id::SnapshotId;

/// How many election timeouts a server waits after a trim has failed.
const RETRY: u32 = 10;

/// Allows one trim for each checkpoint, since only a checkpoint frees the pages of deleted rows.
#[derive(Debug, Default)]
pub(super) struct Trim {
    /// The checkpoint of the last trim, unless that has failed.
    last: Option<SnapshotId>,
    is_running: bool,
    pause: Timer,
}

impl Trim {
    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.pause.tick(elapsed);
    }

    /// Returns whether a trim begins now.
    pub(super) fn begin(&mut self, checkpoint: SnapshotId) -> bool {
        if self.is_running || self.last == Some(checkpoint) || !self.pause.has_expired() {
            return false;
        }
        self.last = Some(checkpoint);
        self.is_running = true;
        true
    }

    pub(super) fn handle_done(&mut self) {
        self.is_running = false;
    }

    pub(super) fn handle_failed(&mut self, settings: &Settings) {
        let pause = Timer::after(settings.election_timeouts(RETRY));
        *self = Self { last: None, is_running: false, pause };
    }
}
