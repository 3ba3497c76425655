//! When a server takes a snapshot, and how large its log may grow until then.

use std::time::Duration;

use raft_cluster::Pid;

use crate::engine::Engine;
use crate::engine::jobs::{ApplyJob, LogJob};
use crate::engine::report::STALLED;
use crate::entry::{LogEntry, Position};
use crate::rules::Rule;

/// How long a server waits after it could not write a snapshot.
const CAPTURE_RETRY: Duration = Duration::from_secs(5);

/// How long the next snapshot waits for a follower that does not answer. Its transfer can continue after a
/// shorter break.
const BREAK: Duration = Duration::from_secs(30);

/// How long a follower waits for the next snapshot while the cluster works without it.
const LONGEST_CAPTURE: Duration = Duration::from_secs(60);

impl Engine {
    /// Takes a snapshot if the log has grown enough.
    ///
    /// A follower that catches up needs the old snapshot and the entries after it. So the leader waits for it,
    /// until the additional entries are larger than a snapshot.
    pub(super) fn capture(&mut self) {
        let excess = self.since_snapshot.saturating_sub(self.snapshot_interval());
        let is_due = excess > self.snapshot_size() || excess > 0 && !self.is_log_needed();
        let is_possible = self.next_capture.is_zero() && !self.is_capturing && !self.is_installing;
        if is_possible && (is_due || self.is_snapshot_damaged) {
            self.is_capturing = true;
            self.output.apply.push(ApplyJob::Capture);
        }
    }

    /// Returns whether a follower lacks more entries than the log keeps after a snapshot.
    fn is_log_needed(&self) -> bool {
        let log = self.consensus.log();
        let mut present = self.consensus.progress().filter(|(_, peer)| peer.silence < BREAK);
        present.any(|(_, peer)| log.size_after(peer.matched) > self.limits.keep)
            && !Rule::KeepLogForFollowers.is_off()
    }

    pub(super) fn retry_capture(&mut self) {
        self.is_capturing = false;
        self.next_capture = CAPTURE_RETRY;
    }

    /// Drops the entries that a new snapshot of this server has.
    pub(super) fn compact(&mut self, snapshot: Position, size: u64) {
        self.is_capturing = false;
        let later = self.consensus.log().from(snapshot.index + 1);
        let handed = later.take_while(|entry| entry.at.index <= self.handed);
        self.since_snapshot = handed.map(LogEntry::size).sum();
        self.note_snapshot(snapshot, size);
        self.consensus.compact(snapshot.index, self.limits.keep);
        self.output.log.push(LogJob::Compact(snapshot));
    }

    /// Notes that the disk has a complete snapshot. It keeps only the latest one.
    pub(super) fn note_snapshot(&mut self, at: Position, size: u64) {
        let is_latest = self.snapshot.is_none_or(|(latest, _)| latest.index <= at.index);
        if is_latest || Rule::OfferLatestSnapshot.is_off() {
            self.snapshot = Some((at, size));
            self.is_snapshot_damaged = false;
        }
    }

    /// Returns whether the log has no room for further commands. It has room again after a snapshot.
    pub(super) fn is_log_full(&self) -> bool {
        self.consensus.log().size() > self.log_limit() && !Rule::BoundLog.is_off()
    }

    /// Returns whether committed entries fill the log. Uncommitted entries do not count: the next entry of the leader
    /// may be the one that commits them.
    pub(super) fn is_behind(&self) -> bool {
        self.since_snapshot > self.log_limit()
    }

    /// Lets time pass. A leader whose snapshot is overdue asks another follower each second to take over.
    /// Otherwise its state machine or its disk would stop the others.
    pub(super) fn advance_compaction(&mut self, elapsed: Duration) {
        self.next_capture = self.next_capture.saturating_sub(elapsed);
        let seconds = self.snapshot_awaited.as_secs();
        self.snapshot_awaited = if self.is_snapshot_awaited() {
            self.snapshot_awaited + elapsed
        } else {
            Duration::ZERO
        };
        let is_due = self.snapshot_awaited.as_secs() > seconds && self.is_snapshot_overdue();
        if is_due && !Rule::HandOverFullLog.is_off() {
            let followers: Vec<Pid> = self.consensus.progress().map(|(pid, _)| pid).collect();
            if let Some(turn) = usize::try_from(seconds).unwrap_or(0).checked_rem(followers.len()) {
                self.consensus.transfer(followers[turn]);
            }
        }
    }

    /// Returns whether a full log or a follower waits until this server has written or read a snapshot.
    fn is_snapshot_awaited(&self) -> bool {
        let is_for_follower =
            (self.is_capturing || self.is_snapshot_damaged || self.transfers.is_reading())
                && self
                    .consensus
                    .progress()
                    .any(|(_, peer)| peer.is_in_snapshot() && peer.silence < BREAK);
        is_for_follower || self.is_log_full() && self.since_snapshot > self.snapshot_interval()
    }

    pub(super) fn is_snapshot_overdue(&self) -> bool {
        let do_commands_wait = self.is_log_full() || self.is_commit_stalled();
        self.snapshot_awaited >= if do_commands_wait { STALLED } else { LONGEST_CAPTURE }
    }

    /// Returns how many bytes the log may have. After the latest moment for a snapshot, it has room for one more
    /// interval.
    fn log_limit(&self) -> usize {
        (2 * self.snapshot_interval() + self.limits.keep).saturating_add(self.snapshot_size())
    }

    /// Returns after how many bytes of entries this server takes the next snapshot.
    fn snapshot_interval(&self) -> usize {
        self.limits.snapshot_after.max(self.snapshot_size() / 4)
    }

    fn snapshot_size(&self) -> usize {
        self.snapshot.map_or(0, |(_, size)| usize::try_from(size).unwrap_or(usize::MAX))
    }
}
