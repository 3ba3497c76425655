//! Verifies the latest snapshot in the background. Otherwise corruption would go unnoticed until the next start.

use std::time::Duration;

use crate::engine::output::SnapshotJob;
use crate::engine::settings::Settings;
use crate::engine::timer::Timer;
use crate::id::SnapshotId;
use crate::storage::Verified;

/// How many election timeouts pass between two parts of the file.
const INTERVAL: u32 = 10;

/// Reads the file piece by piece in an endless loop. The scrub alone decides whether the file is corrupt.
#[derive(Debug)]
pub(super) struct Scrub {
    interval: Duration,
    integrity: Integrity,
    /// Where the next part begins.
    offset: u64,
    pause: Timer,
    is_reading: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Integrity {
    Intact,
    /// A reader of the file failed. The cause may be elsewhere, such as on the disk of a follower.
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

    /// Begins with a new file, which its writer just verified.
    pub(super) fn handle_replaced(&mut self) {
        self.integrity = Integrity::Intact;
        self.offset = 0;
        self.pause = Timer::after(self.interval);
    }

    /// Verifies the whole file without pauses.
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

    /// Handles the result for a part of a snapshot.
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
            // This also clears a report of corruption that came from a transient read error.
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
