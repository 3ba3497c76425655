//! Takes, sends and installs snapshots (Ongaro's thesis, §5.1). Where possible, a follower gets old entries from the
//! history instead.
//!
//! - Entries leave the log and the disk only after a worker reports a durable snapshot that includes them.
//! - At most one snapshot of this server is under way. It passes through three workers, which prepare, capture and
//!   write it, and each job begins with the report of the one before.
//! - Each part counts its jobs in flight. The counts stay right because a worker reports every job, even a failed one.

mod compaction;
mod history;
mod receiver;
mod scrub;
mod sender;
mod trim;

use std::io;
use std::time::Duration;

use bytes::Bytes;

pub(super) use self::compaction::Compaction;
use self::history::HistoryReader;
use self::receiver::SnapshotReceiver;
use self::scrub::Scrub;
use self::sender::{SnapshotSender, Transferred};
use self::trim::Trim;
pub(super) use self::trim::TrimSchedule;
use super::output::{ApplyJob, LogJob, Output, ReadJob, Receipt, SnapshotJob, WrittenSnapshot};
use super::packet::{Chunk, ChunkResult, Content};
use super::routing::Router;
use super::settings::Settings;
use crate::consensus::{Raft, WantedEntries};
use crate::encoding::Slice;
use crate::entry::LogEntry;
use crate::event::Event;
use crate::id::{Index, MemberId, SnapshotId};
use crate::machine::CapturedSnapshot;
use crate::status::{Condition, ConditionKind};
use crate::storage::{Retention, Verified};

/// Carries out the decisions of the parts in this module.
#[derive(Debug)]
pub(super) struct SnapshotCoordinator {
    settings: Settings,
    compaction: Compaction,
    sender: SnapshotSender,
    receiver: SnapshotReceiver,
    /// The disk space of the committed entries after the latest snapshot.
    replaceable_bytes: usize,
    scrub: Scrub,
    history: HistoryReader,
    /// The last snapshot that this process wrote.
    written: Option<WrittenSnapshot>,
    /// Why the last attempt failed, or `None` if it did not.
    failure: Option<String>,
    trim: Trim,
}

impl SnapshotCoordinator {
    pub(super) fn new(latest: Option<SnapshotId>, settings: Settings) -> Self {
        Self {
            compaction: Compaction::new(latest, settings.clone()),
            sender: SnapshotSender::new(settings.clone()),
            receiver: SnapshotReceiver::new(settings.queued_chunks),
            replaceable_bytes: 0,
            scrub: Scrub::new(&settings),
            history: HistoryReader::default(),
            written: None,
            failure: None,
            trim: Trim::default(),
            settings,
        }
    }

    pub(super) fn compaction(&self) -> &Compaction {
        &self.compaction
    }

    /// Returns whether the last attempt to write a snapshot failed.
    pub(super) fn are_failing(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns whether the disk recently refused a snapshot of this server, or one of the leader.
    pub(super) fn have_write_error(&self) -> bool {
        self.are_failing() || self.receiver.is_paused()
    }

    /// Returns why the next process could not read the latest snapshot.
    pub(super) fn corruption(&self) -> Option<&str> {
        self.scrub.corruption()
    }

    pub(super) fn conditions(&self) -> Vec<Condition> {
        let mut conditions = Vec::new();
        if let Some(cause) = &self.failure {
            let message = format!("snapshots fail, so the log grows: {cause}");
            conditions.push(Condition::warning(ConditionKind::SnapshotFailed, message));
        }
        let Some(written) = self.written else { return conditions };
        if written.is_unchecked {
            let message = "the last snapshot was not checked, since a second state may not fit in memory; add memory";
            conditions.push(Condition::warning(ConditionKind::SnapshotUnchecked, message));
        }
        if written.has_old_reader {
            let message = "an old read transaction makes the database grow; keep no table after the closure of a read";
            conditions.push(Condition::warning(ConditionKind::OldReadTransaction, message));
        }
        if let Some(changed) = written.changed {
            let message = format!(
                "snapshots turn `Some(None)` or `Some(())` in `{}` into `None`; use an enum of your own",
                changed.within
            );
            conditions.push(Condition::warning(ConditionKind::SnapshotChangesValue, message));
        }
        conditions
    }

    /// Returns how many reads for followers have ended, if a further one is under way.
    pub(super) fn awaited_read(&self) -> Option<u64> {
        let is_reading = self.sender.is_reading() || self.history.is_reading();
        is_reading.then(|| self.sender.chunks_read() + self.history.completed())
    }

    /// Returns how many old segments to keep. Beyond the size of the state, a snapshot is cheaper.
    pub(super) fn retention(&self, reserved_bytes: u64) -> Retention {
        let state_bytes = self.compaction.latest().map_or(0, |latest| latest.size);
        Retention { max_bytes: self.settings.history_bytes.max(state_bytes), reserved_bytes }
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.compaction.tick(elapsed);
        self.sender.tick(elapsed);
        self.receiver.tick(elapsed);
        self.scrub.tick(elapsed);
        self.trim.tick(elapsed);
    }

    pub(super) fn request(&mut self) {
        self.compaction.request();
    }

    /// Requests a snapshot, unless one is under way.
    pub(super) fn request_unless_writing(&mut self) {
        if !self.compaction.is_writing() {
            self.compaction.request();
        }
    }

    /// Takes a snapshot early, since space is scarce. That waits while a follower receives one, because an open file
    /// keeps its space.
    pub(super) fn hurry(&mut self) {
        if !self.sender.is_advancing() {
            self.compaction.hurry();
        }
    }

    pub(super) fn handle_committed(&mut self, entries: &[LogEntry]) {
        self.compaction.handle_committed(entries.iter().map(LogEntry::size).sum());
        self.replaceable_bytes += entries.iter().map(LogEntry::size_on_disk).sum::<usize>();
    }

    /// Returns how much disk space the next snapshot frees by replacing entries.
    pub(super) fn replaceable_bytes(&self) -> usize {
        self.replaceable_bytes
    }

    /// Passes a chunk of the leader to the disk, unless too many wait there.
    pub(super) fn handle_chunk(
        &mut self,
        from: MemberId,
        chunk: Chunk,
        data: Bytes,
        output: &mut Output,
    ) {
        if self.receiver.admit() {
            output.snapshots.push(SnapshotJob::WriteChunk { from, chunk, data });
        }
    }

    pub(super) fn handle_chunk_written(
        &mut self,
        result: &io::Result<Receipt>,
        output: &mut Output,
    ) {
        self.receiver.handle_written();
        match result {
            Ok(Receipt::Respond(_)) => {}
            Ok(Receipt::Complete(snapshot)) => {
                self.compaction.handle_stored(snapshot.id);
                self.restart_scrub(snapshot.id);
            }
            Err(error) => {
                self.receiver.pause(self.settings.peer_timeout());
                let mut message = format!("cannot store the leader's snapshot: {error}");
                if error.kind() == io::ErrorKind::StorageFull && self.compaction.latest().is_some()
                {
                    // Deleting data does not help, because this server applies no commands.
                    message.push_str(
                        "; enlarge the disk, or stop this server and start it with an empty data directory, so that \
                         it needs space for only one copy",
                    );
                }
                output.incidents.push(Condition::warning(ConditionKind::TransferFailed, message));
            }
        }
    }

    /// Records that a received snapshot replaced the log.
    pub(super) fn handle_installed(&mut self) {
        self.compaction.handle_installed();
        self.replaceable_bytes = 0;
    }

    pub(super) fn handle_response(
        &mut self,
        from: MemberId,
        chunk: Chunk,
        result: ChunkResult,
        raft: &mut Raft,
    ) {
        if self.sender.handle_response(from, chunk, result) == Some(Transferred::Intact) {
            raft.handle_snapshot_sent(from, chunk.snapshot.last.index);
        }
        // This counts even without a transfer, which the follower's check may have outlasted.
        if result == ChunkResult::Corrupt && self.compaction.uses_file_of(chunk.snapshot) {
            self.scrub.suspect();
        }
    }

    pub(super) fn handle_chunk_read(
        &mut self,
        to: MemberId,
        chunk: Chunk,
        data: io::Result<Bytes>,
        router: &mut Router,
        output: &mut Output,
    ) {
        self.sender.handle_read();
        let error = match data {
            Ok(data) => return router.send(to, Content::InstallSnapshot(chunk, Slice(data))),
            Err(error) => error,
        };
        let ended = self.sender.handle_response(to, chunk, ChunkResult::Corrupt);
        // A newer snapshot may have replaced this one before it was opened. The next transfer takes that one.
        let is_replaced = error.kind() == io::ErrorKind::NotFound;
        if is_replaced || self.compaction.latest() != Some(chunk.snapshot) {
            return;
        }
        if ended.is_some() && error.kind() != io::ErrorKind::StorageFull {
            self.scrub.suspect();
        }
        let message = format!("cannot read the snapshot for a follower: {error}");
        output.incidents.push(Condition::warning(ConditionKind::TransferFailed, message));
    }

    pub(super) fn handle_entries_read(
        &mut self,
        wanted: WantedEntries,
        entries: io::Result<Vec<LogEntry>>,
        raft: &mut Raft,
        output: &mut Output,
    ) {
        self.history.handle_read(wanted.follower);
        match entries {
            Ok(entries) => raft.handle_history(wanted, &entries),
            Err(error) => {
                raft.handle_history(wanted, &[]);
                let message = format!(
                    "cannot read old entries, so a follower gets a snapshot; check the disk: {error}"
                );
                output.incidents.push(Condition::warning(ConditionKind::Corruption, message));
            }
        }
    }

    /// Captures the state even after an error, because the snapshot itself shows whether the error lasts.
    pub(super) fn handle_prepared(&self, result: io::Result<()>, output: &mut Output) {
        debug_assert!(self.compaction.is_writing(), "no snapshot is under way");
        if let Err(error) = result {
            let message = format!("cannot prepare a snapshot: {error}");
            output.incidents.push(Condition::warning(ConditionKind::SnapshotFailed, message));
        }
        output.apply.push(ApplyJob::Capture);
    }

    /// Frees the space of deleted data, at most once in each interval.
    pub(super) fn trim(&mut self, schedule: TrimSchedule, output: &mut Output) {
        if !self.trim.is_due(schedule.interval) || self.compaction.is_writing() {
            return;
        }
        match self.compaction.latest() {
            Some(latest) if self.trim.is_new(latest) => {
                self.trim.handle_begun(latest);
                output.snapshots.push(SnapshotJob::Trim);
            }
            // A few deletions can free much space, so they must not wait until a snapshot is due.
            _ if schedule.needs_space => self.hurry(),
            // A snapshot would gain space that nobody needs, and would remove the latest commands from the next backup.
            _ => {}
        }
    }

    pub(super) fn handle_trimmed(&mut self, result: io::Result<()>, output: &mut Output) {
        match result {
            Ok(()) => self.trim.handle_done(),
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                self.trim.handle_postponed(&self.settings);
            }
            Err(error) => {
                self.trim.handle_failed(&self.settings);
                let warning = Condition::warning(ConditionKind::SnapshotFailed, error.to_string());
                output.incidents.push(warning);
            }
        }
    }

    pub(super) fn handle_captured(
        &mut self,
        result: io::Result<CapturedSnapshot>,
        output: &mut Output,
    ) {
        match result {
            Ok(snapshot) => output.snapshots.push(SnapshotJob::Write(snapshot)),
            Err(error) => self.handle_failure(&error, output),
        }
    }

    /// Drops the entries that a new snapshot of this server includes. `dispatched` is the last entry that was sent to
    /// the state machine.
    pub(super) fn handle_written(
        &mut self,
        result: io::Result<WrittenSnapshot>,
        dispatched: Index,
        raft: &mut Raft,
        output: &mut Output,
    ) {
        debug_assert!(self.compaction.is_writing(), "no snapshot is under way");
        let written = match result {
            Ok(written) => written,
            Err(error) => return self.handle_failure(&error, output),
        };
        self.written = Some(written);
        self.failure = None;

        let last = written.id.last;
        // The log thread deletes the segments up to this entry.
        assert!(last.index <= dispatched, "a snapshot claims entries that were never applied");
        let later = raft.log().entries_from(last.index.next());
        let committed: Vec<_> = later.take_while(|entry| entry.id.index <= dispatched).collect();
        self.compaction.handle_written(written.id, committed.iter().map(|it| it.size()).sum());
        self.replaceable_bytes = committed.iter().map(|it| it.size_on_disk()).sum();
        if written.is_read_back {
            self.restart_scrub(written.id);
        }
        raft.compact(last.index, self.settings.trailing_bytes);
        output.log.push(LogJob::Compact(last));
        output.events.push(Event::Snapshot(last.index.position()));
    }

    fn handle_failure(&mut self, error: &io::Error, output: &mut Output) {
        self.compaction.handle_failed();
        self.failure = Some(error.to_string());
        output.snapshot_failure = Some(error.to_string());
    }

    pub(super) fn handle_verified(
        &mut self,
        snapshot: SnapshotId,
        offset: u64,
        result: Verified,
        output: &mut Output,
    ) {
        let was_corrupt = self.corruption().is_some();
        self.scrub.handle_verified(snapshot, offset, result, self.compaction.latest());
        if was_corrupt {
            return;
        }
        if let Some(cause) = self.corruption() {
            // A new snapshot ends the problem within moments, but the disk still needs attention.
            let message = format!("a snapshot was corrupt; check the disk: {cause}");
            output.incidents.push(Condition::warning(ConditionKind::Corruption, message));
        }
    }

    /// Records that a backup could not read the latest snapshot.
    pub(super) fn handle_unreadable(&mut self) {
        self.scrub.suspect();
    }

    /// Records a new file, unless a later snapshot overtook it.
    fn restart_scrub(&mut self, stored: SnapshotId) {
        if self.compaction.latest() == Some(stored) {
            self.scrub.handle_replaced();
        }
    }

    /// Begins the jobs that are due. `dispatched` is the last entry that was sent to the state machine.
    pub(super) fn poll(
        &mut self,
        dispatched: Index,
        raft: &mut Raft,
        router: &mut Router,
        output: &mut Output,
    ) {
        if let Some(job) = self.scrub.poll(self.compaction.latest()) {
            output.snapshots.push(job);
        }
        // Only a snapshot that is at least as new replaces the corrupt one.
        let can_replace = dispatched >= self.compaction.latest_index();
        if self.corruption().is_some() && can_replace {
            self.request_unless_writing();
        }
        if raft.log().begins_before_origin() {
            self.compact_backup(dispatched, raft);
        }
        if self.compaction.poll_capture() {
            output.file_reads.push(ReadJob::PrepareSnapshot);
        }
        output.file_reads.extend(self.history.poll_reads(raft));
        self.send(raft, router, output);
    }

    /// Replaces the entries of a restored backup by a snapshot of the new cluster.
    fn compact_backup(&mut self, dispatched: Index, raft: &mut Raft) {
        let origin = raft.log().membership().origin.index;
        if self.compaction.latest_index() >= origin {
            raft.compact(origin, 0);
        } else if dispatched >= origin {
            self.request_unless_writing();
        }
    }

    /// Continues the transfers to the followers that need a snapshot.
    fn send(&mut self, raft: &Raft, router: &mut Router, output: &mut Output) {
        let behind = raft.progress().filter(|(_, progress)| progress.needs_snapshot());
        let behind: Vec<MemberId> = behind.map(|(id, _)| id).collect();
        self.sender.retain(&behind, self.compaction.latest());
        // This does not wait for a snapshot that is being written, because under load the next one follows at once.
        if let Some(snapshot) = self.compaction.latest().filter(|_| self.scrub.is_intact()) {
            self.sender.begin(&behind, snapshot);
        }
        output.file_reads.extend(self.sender.poll_reads());
        for (to, chunk) in self.sender.poll_probes() {
            router.send(to, Content::InstallSnapshot(chunk, Slice(Bytes::new())));
        }
    }
}

#[cfg(test)]
impl SnapshotCoordinator {
    pub(super) fn check_invariants(&self, jobs: &super::tests::audit::JobsInFlight, raft: &Raft) {
        self.compaction.check_invariants(jobs.snapshots, raft.log());
        self.sender.check_invariants(jobs.chunk_reads, &jobs.open_files, raft);
        self.receiver.check_invariants(jobs.chunk_writes);
        self.scrub.check_invariants(jobs.verifications);
        self.history.check_invariants(jobs.entry_reads);
        self.trim.check_invariants(jobs.trims);
    }
}
