//! Verifies the latest snapshot in the background. Otherwise corruption would go unnoticed until the next start.

use std::time::Duration;

use crate::engine::output::SnapshotJob;
use crate::engine::settings::Settings;
use crate::engine::timer::Timer;
use crate::id::SnapshotId;
use crate::storage::Verified;

/// How many election timeouts the scrub pauses after it has verified one piece of the file.
const INTERVAL: u32 = 10;

/// Reads the snapshot file piece by piece, in an endless loop. Only the scrub declares the file corrupt. Other readers
/// that fail merely make it suspect.
#[derive(Debug)]
pub(super) struct Scrub {
    interval: Duration,
    integrity: Integrity,
    /// The offset in the file of the next piece to verify.
    offset: u64,
    pause: Timer,
    is_reading: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Integrity {
    Intact,
    /// Another reader of the file has failed. The file may still be intact, because the cause can be elsewhere, such as
    /// the disk of the follower that received it.
    Suspect,
    Corrupt(String),
}

impl Scrub {
    pub(super) fn new(settings: &Settings) -> Self {
        let interval = settings.election_timeouts(INTERVAL);
        let pause = Timer::after(interval);
        Self { interval, integrity: Integrity::Intact, offset: 0, pause, is_reading: false }
    }

    pub(super) fn is_intact(&self) -> bool {
        self.integrity == Integrity::Intact
    }

    pub(super) fn corruption(&self) -> Option<&str> {
        match &self.integrity {
            Integrity::Corrupt(cause) => Some(cause),
            Integrity::Intact | Integrity::Suspect => None,
        }
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.pause.tick(elapsed);
    }

    /// Starts over with a file that was just verified completely, and therefore counts as intact.
    pub(super) fn handle_replaced(&mut self) {
        self.integrity = Integrity::Intact;
        self.offset = 0;
        self.pause = Timer::after(self.interval);
    }

    /// Marks the file as suspect, which makes the scrub verify all of it without pausing between the pieces.
    pub(super) fn suspect(&mut self) {
        if self.is_intact() {
            self.integrity = Integrity::Suspect;
            self.offset = 0;
            self.pause = Timer::default();
        }
    }

    pub(super) fn poll(&mut self, latest: Option<SnapshotId>) -> Option<SnapshotJob> {
        let snapshot = latest?;
        if self.is_reading || !self.pause.has_expired() {
            return None;
        }
        self.is_reading = true;
        let is_suspect = self.integrity == Integrity::Suspect;
        Some(SnapshotJob::Verify { snapshot, offset: self.offset, is_suspect })
    }

    /// Handles the result of verifying the piece of `snapshot` at `offset`. Ignores the result if the file was
    /// replaced, or the scrub has started over, in the meantime.
    pub(super) fn handle_verified(
        &mut self,
        snapshot: SnapshotId,
        offset: u64,
        result: Verified,
        latest: Option<SnapshotId>,
    ) {
        debug_assert!(self.is_reading, "no verification is in flight");
        self.is_reading = false;
        let is_replaced = latest.is_none_or(|latest| !latest.shares_file_with(snapshot));
        if is_replaced || offset != self.offset {
            return;
        }
        self.pause = Timer::after(self.interval);
        match result {
            Verified::UpTo(end) => {
                self.offset = end;
                if self.integrity == Integrity::Suspect {
                    self.pause = Timer::default();
                }
            }
            // A successful pass also clears an earlier report of corruption, which may have come from a transient read
            // error.
            Verified::ToEnd => self.handle_replaced(),
            Verified::Corrupt(cause) => self.integrity = Integrity::Corrupt(cause),
            Verified::Postponed => {}
        }
    }
}

#[cfg(test)]
impl Scrub {
    pub(super) fn check_invariants(&self, jobs: usize) {
        assert_eq!(usize::from(self.is_reading), jobs, "the verifications are miscounted");
    }
}
