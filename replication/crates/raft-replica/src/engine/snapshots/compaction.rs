//! Decides when a server takes a snapshot, and how large its log may grow until then.

use std::time::Duration;

use crate::engine::settings::Settings;
use crate::engine::timer::Timer;
use crate::id::{Index, SnapshotId};

/// How many election timeouts a server waits before it retries a failed snapshot.
const RETRY: u32 = 10;

#[derive(Debug)]
pub(in crate::engine) struct Compaction {
    settings: Settings,
    state: State,
    /// The latest snapshot, which is the only one that the disk keeps. Its index never decreases,
    /// because the storage only ever deletes the older of two snapshots.
    latest: Option<SnapshotId>,
    /// Whether a snapshot was requested. A requested snapshot begins even if the log has not grown
    /// enough to make one due.
    is_requested: bool,
    /// The size of the committed entries that the next snapshot would replace.
    committed_bytes: usize,
    /// The value of `committed_bytes` when the last attempt to take a snapshot began.
    attempted_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The next snapshot may begin when the timer expires.
    Idle(Timer),
    Writing,
}

impl Compaction {
    pub(in crate::engine) fn new(latest: Option<SnapshotId>, settings: Settings) -> Self {
        let state = State::Idle(Timer::default());
        Self {
            settings,
            state,
            latest,
            is_requested: false,
            committed_bytes: 0,
            attempted_bytes: 0,
        }
    }

    pub(in crate::engine) fn latest(&self) -> Option<SnapshotId> {
        self.latest
    }

    /// Returns the index of the last entry that the latest snapshot includes, or 0 if there is no
    /// snapshot.
    pub(in crate::engine) fn latest_index(&self) -> Index {
        self.latest.map_or(Index::ZERO, |latest| latest.last.index)
    }

    pub(in crate::engine) fn is_writing(&self) -> bool {
        self.state == State::Writing
    }

    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Requests an early snapshot, unless one is being written or no entry was committed since the
    /// latest snapshot.
    ///
    /// After a failed snapshot, the server normally pauses before it retries. This method skips the
    /// pause if entries were committed since the failed attempt, because one of those entries may
    /// have removed the cause of the failure.
    pub(super) fn hurry(&mut self) {
        if self.is_writing() || self.committed_bytes == 0 {
            return;
        }
        self.request();
        if self.committed_bytes != self.attempted_bytes {
            self.state = State::Idle(Timer::default());
        }
    }

    /// Returns the size of the committed entries that the next snapshot would replace.
    pub(in crate::engine) fn committed_bytes(&self) -> usize {
        self.committed_bytes
    }

    pub(in crate::engine) fn is_due(&self) -> bool {
        self.committed_bytes > self.interval_bytes()
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        if let State::Idle(timer) = &mut self.state {
            timer.tick(elapsed);
        }
    }

    pub(in crate::engine) fn handle_committed(&mut self, bytes: usize) {
        self.committed_bytes += bytes;
    }

    /// Returns whether the caller must begin a snapshot now. If so, the snapshot counts as being
    /// written from here on.
    pub(super) fn poll_capture(&mut self) -> bool {
        let is_ready = matches!(self.state, State::Idle(timer) if timer.has_expired());
        let begins = is_ready && (self.is_due() || self.is_requested);
        if begins {
            self.state = State::Writing;
            self.is_requested = false;
            self.attempted_bytes = self.committed_bytes;
        }
        begins
    }

    /// Records that this server has written a snapshot. `later_bytes` is the size of the committed
    /// entries that the snapshot does not include.
    pub(super) fn handle_written(&mut self, snapshot: SnapshotId, later_bytes: usize) {
        self.state = State::Idle(Timer::default());
        self.committed_bytes = later_bytes;
        self.handle_stored(snapshot);
    }

    /// Schedules a retry after a failed snapshot. The retry happens even if the log is too small
    /// for a snapshot to be due, because the status shows a warning about the failure until a
    /// snapshot succeeds.
    pub(super) fn handle_failed(&mut self) {
        self.is_requested = true;
        self.state = State::Idle(Timer::after(self.settings.election_timeouts(RETRY)));
    }

    /// Records a durable snapshot as the latest one, unless a newer snapshot is already stored. A
    /// newer one can exist if the leader's snapshot arrived while this server was still writing its
    /// own.
    pub(super) fn handle_stored(&mut self, snapshot: SnapshotId) {
        if self.latest.is_none_or(|latest| latest.last.index <= snapshot.last.index) {
            self.latest = Some(snapshot);
        }
    }

    pub(super) fn handle_installed(&mut self) {
        self.committed_bytes = 0;
    }

    /// Returns the size limit of the log in memory. The limit leaves space for the entries that are
    /// kept after a snapshot for lagging followers, plus two snapshot intervals. The first interval
    /// fills up before the next snapshot is due. The second one lets the log accept commands while
    /// that snapshot is being written.
    pub(in crate::engine) fn max_log_bytes(&self) -> usize {
        let intervals = self.interval_bytes().saturating_mul(2);
        intervals.saturating_add(self.settings.trailing_bytes)
    }

    pub(in crate::engine) fn interval_bytes(&self) -> usize {
        self.settings.snapshot_after_bytes.max(self.snapshot_bytes() / 4)
    }

    /// Returns about how many bytes the next snapshot writes.
    pub(in crate::engine) fn snapshot_bytes(&self) -> usize {
        let bytes = self.latest.map_or(0, |latest| latest.size);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
impl Compaction {
    pub(super) fn check_invariants(&self, jobs: usize, log: &crate::consensus::Log) {
        assert_eq!(usize::from(self.is_writing()), jobs, "the snapshots under way are miscounted");
        assert!(log.start().index <= self.latest_index(), "no snapshot has the compacted entries");
        assert!(self.committed_bytes <= log.size(), "entries that left the log still count");
        let may_begin = self.state == State::Idle(Timer::default());
        assert!(!(may_begin && self.is_due()), "a snapshot is due, but does not begin");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::{INSTANT, election_timeouts};
    use crate::id::{LogId, Term};

    fn snapshot(index: u64, size: u64) -> SnapshotId {
        SnapshotId { last: LogId { term: Term(1), index: Index(index) }, size }
    }

    fn after(latest: SnapshotId) -> Compaction {
        let settings =
            Settings { snapshot_after_bytes: 100, trailing_bytes: 10, ..Settings::default() };
        Compaction::new(Some(latest), settings)
    }

    #[test]
    fn the_interval_grows_with_the_state() {
        for (size, interval) in [(40, 100), (800, 200)] {
            let mut compaction = after(snapshot(1, size));
            for (bytes, begins) in [(interval, false), (1, true), (interval, false)] {
                compaction.handle_committed(bytes);
                assert_eq!(compaction.poll_capture(), begins);
            }
        }
    }

    #[test]
    fn the_entries_after_a_snapshot_count_towards_the_next_one() {
        let mut compaction = after(snapshot(1, 40));
        compaction.handle_committed(241);
        compaction.handle_written(snapshot(2, 40), 101);
        assert_eq!(compaction.committed_bytes(), 101);
        assert!(compaction.is_due());
    }

    #[test]
    fn a_failed_snapshot_is_written_again_after_a_pause() {
        let mut compaction = after(snapshot(2, 40));
        compaction.request();
        assert!(compaction.poll_capture());
        compaction.handle_failed();
        for (time, begins) in [(election_timeouts(RETRY) - INSTANT, false), (INSTANT, true)] {
            compaction.tick(time);
            assert_eq!(compaction.poll_capture(), begins);
        }
        compaction.handle_written(snapshot(2, 40), 0);
        assert_eq!(compaction.latest(), Some(snapshot(2, 40)));
    }

    #[test]
    fn reports_about_an_older_snapshot_do_not_affect_the_latest() {
        let mut compaction = after(snapshot(2, 40));
        compaction.handle_written(snapshot(1, 40), 0);
        assert_eq!(compaction.latest(), Some(snapshot(2, 40)));
    }
}
