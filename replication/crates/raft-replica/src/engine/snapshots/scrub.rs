//! Verifies the latest snapshot in the background. Otherwise corruption would go unnoticed until
//! the next start.

use std::time::Duration;

use crate::engine::output::SnapshotJob;
use crate::engine::settings::Settings;
use crate::engine::timer::Timer;
use crate::id::SnapshotId;
use crate::storage::Verified;

/// How many election timeouts the scrub pauses after it has verified one piece of the file.
const INTERVAL: u32 = 10;

/// Verifies the snapshot file piece by piece, and starts again when it reaches the end.
///
/// Only the scrub can declare the file corrupt. When another reader of the file fails, such as a
/// transfer or a backup, the file is merely marked as suspect, and the scrub checks it at once.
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
    /// A transfer or a backup of the snapshot has failed. The file may still be intact, because the
    /// fault can be elsewhere, for example on the disk of the follower that received the snapshot.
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

    /// Marks the snapshot file as intact, and schedules the next pass, which begins at the start of
    /// the file after a pause. The caller must have just verified the whole file.
    pub(super) fn handle_replaced(&mut self) {
        self.integrity = Integrity::Intact;
        self.offset = 0;
        self.pause = Timer::after(self.interval);
    }

    /// Marks the file as suspect, which makes the scrub verify all of it without pausing between
    /// the pieces.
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
        Some(SnapshotJob::Verify { snapshot, offset: self.offset })
    }

    /// Handles the result of verifying the piece of `snapshot` at `offset`. The result is ignored
    /// if it is outdated, which is the case if the file was replaced or a new pass began while the
    /// piece was being read.
    pub(super) fn handle_verified(
        &mut self,
        snapshot: SnapshotId,
        offset: u64,
        result: Verified,
        latest: Option<SnapshotId>,
    ) {
        debug_assert!(self.is_reading, "no verification is in flight");
        self.is_reading = false;
        if latest != Some(snapshot) || offset != self.offset {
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
            // A successful pass also clears an earlier report of corruption, which may have come
            // from a transient read error.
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
