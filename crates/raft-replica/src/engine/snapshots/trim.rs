//! Schedules the *trims* of a database, which return the space of deleted data to the file system.

use std::time::Duration;

use crate::engine::settings::Settings;
use crate::engine::timer::Timer;
use crate::id::SnapshotId;

/// The minimum number of election timeouts that a server waits after a failed trim.
const RETRY: u32 = 10;

/// How many election timeouts to wait before retrying a trim that could not run because a read transaction was still
/// using an older version of the database.
const POSTPONEMENT: u32 = 2;

/// How urgently a server trims its database.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct TrimSchedule {
    /// The time between two trims.
    pub interval: Duration,
    /// Whether free space is so low that the server's status shows a warning. In that case, the server takes a snapshot
    /// early, because a trim can free the space of deleted data only after the next snapshot.
    pub needs_space: bool,
}

/// Tracks when the next trim is due, and allows at most one trim per snapshot. The space of deleted data becomes free
/// only when a snapshot is taken, so a second trim without a new snapshot would free nothing.
#[derive(Debug, Default)]
pub(super) struct Trim {
    /// The snapshot that was the latest one when the last trim began, or `None` if that trim did not succeed.
    last: Option<SnapshotId>,
    /// The time since the last trim ended, or since the server started if there has been no trim yet.
    idle_for: Duration,
    is_running: bool,
    retry: Timer,
}

impl Trim {
    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.idle_for = self.idle_for.saturating_add(elapsed);
        self.retry.tick(elapsed);
    }

    pub(super) fn is_due(&self, interval: Duration) -> bool {
        !self.is_running && self.idle_for >= interval && self.retry.has_expired()
    }

    /// Returns whether no trim has run since `snapshot` became the latest snapshot. Only then can a trim free anything.
    pub(super) fn is_new(&self, snapshot: SnapshotId) -> bool {
        self.last != Some(snapshot)
    }

    pub(super) fn handle_begun(&mut self, snapshot: SnapshotId) {
        self.last = Some(snapshot);
        self.is_running = true;
    }

    pub(super) fn handle_done(&mut self) {
        self.is_running = false;
        self.idle_for = Duration::ZERO;
    }

    /// Records that the trim could not run because the database was busy. The trim is retried after a short pause.
    pub(super) fn handle_postponed(&mut self, settings: &Settings) {
        self.last = None;
        self.is_running = false;
        self.retry = Timer::after(settings.election_timeouts(POSTPONEMENT));
    }

    pub(super) fn handle_failed(&mut self, settings: &Settings) {
        let retry = Timer::after(settings.election_timeouts(RETRY));
        *self = Self { retry, ..Self::default() };
    }
}

#[cfg(test)]
impl Trim {
    pub(super) fn check_invariants(&self, jobs: usize) {
        assert_eq!(usize::from(self.is_running), jobs, "the trims are miscounted");
    }
}
