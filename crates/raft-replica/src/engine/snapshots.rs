//! Takes, sends and installs snapshots (Ongaro's thesis, §5.1). Where possible, a follower that is behind gets old
//! entries instead of a snapshot. They come from the *history*, the compacted log segments that are still on disk.
//!
//! - Entries are dropped from memory and from disk only after a worker has reported a durable snapshot that includes
//!   them.
//! - This server takes at most one snapshot at a time. Three workers prepare, capture and write it, and the engine
//!   issues each of these jobs when the previous one has reported its result.
//! - Each part counts its jobs in flight. The counts stay correct because a worker reports every job, even a failed
//!   one.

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

/// Coordinates the parts in this module, and turns their decisions into jobs and packets.
#[derive(Debug)]
pub(super) struct SnapshotCoordinator {
    settings: Settings,
    compaction: Compaction,
    sender: SnapshotSender,
    receiver: SnapshotReceiver,
    /// How much disk space the committed entries after the latest snapshot take. The next snapshot will free this
    /// space.
    replaceable_bytes: usize,
    scrub: Scrub,
    history: HistoryReader,
    /// The last snapshot that this process wrote.
    written: Option<WrittenSnapshot>,
    /// Why the last attempt to take a snapshot failed, or `None` if it succeeded or there was none.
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

    /// Returns whether this server recently failed to write either its own snapshot or one received from the leader.
    pub(super) fn have_write_error(&self) -> bool {
        self.are_failing() || self.receiver.is_paused()
    }

    /// Returns the cause if the latest snapshot is corrupt. A restarted process could not load that snapshot.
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
            let message = "an old read transaction makes the database grow; do not keep a table after the \
                           closure of a read has returned";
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

    /// Returns `None` if no file read for a follower is in progress, and otherwise the number of such reads that have
    /// completed. If that number stops growing, the disk hangs.
    pub(super) fn awaited_read(&self) -> Option<u64> {
        let is_reading = self.sender.is_reading() || self.history.is_reading();
        is_reading.then(|| self.sender.chunks_read() + self.history.completed())
    }

    /// Returns how many bytes of old segments to keep for followers. The limit grows with the state, because sending
    /// old entries is cheaper than sending a snapshot as long as they are smaller than it.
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

    /// Requests an early snapshot to free disk space. Does nothing while a follower is receiving a snapshot, because
    /// the transfer keeps the old file open, so replacing that file would not free its space.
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

    /// Queues a chunk of the leader's snapshot for writing. Drops the chunk if too many are queued already, or if a
    /// write has failed recently.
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
                    // Do not advise deleting data. This server cannot apply any command, including a deletion, until it
                    // has the snapshot.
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
        // The follower has found the snapshot corrupt, so verify the local file. Do so even if the transfer has already
        // ended here, because the follower's check may have taken longer than the leader kept the transfer open.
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
        // Do not report an error for an outdated snapshot. A newer one may have replaced the file before it was opened,
        // and the next transfer will send the newer one.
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

    /// Handles the end of a snapshot's first step, the preparation, by asking the state machine to capture its state.
    /// This happens even if the preparation failed. If the error persists, the snapshot itself will fail and report it.
    pub(super) fn handle_prepared(&self, result: io::Result<()>, output: &mut Output) {
        debug_assert!(self.compaction.is_writing(), "no snapshot is under way");
        if let Err(error) = result {
            let message = format!("cannot prepare a snapshot: {error}");
            output.incidents.push(Condition::warning(ConditionKind::SnapshotFailed, message));
        }
        output.apply.push(ApplyJob::Capture);
    }

    /// Begins a trim, which returns the space of deleted data to the file system, if the schedule's interval has
    /// passed.
    pub(super) fn trim(&mut self, schedule: TrimSchedule, output: &mut Output) {
        if !self.trim.is_due(schedule.interval) || self.compaction.is_writing() {
            return;
        }
        match self.compaction.latest() {
            Some(latest) if self.trim.is_new(latest) => {
                self.trim.handle_begun(latest);
                output.snapshots.push(SnapshotJob::Trim);
            }
            // A trim needs a new snapshot first. Take one early, because even a few deletions can free much space, long
            // before the log has grown enough for a regular snapshot.
            _ if schedule.needs_space => self.hurry(),
            // The disk has enough space, so wait for the regular snapshot. An early snapshot would compact the latest
            // commands away, and the next backup would then no longer contain them as individual entries.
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

    /// Handles the result of writing this server's snapshot. On success, compacts the log up to the snapshot's last
    /// entry. `dispatched` is the last entry that was sent to the state machine.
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
        // The log thread will delete the segments up to `last`, so a wrong index would lose entries.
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
            // Also record an incident. A new snapshot will soon replace the corrupt one and clear the problem, but the
            // operator should still check the disk.
            let message = format!("a snapshot was corrupt; check the disk: {cause}");
            output.incidents.push(Condition::warning(ConditionKind::Corruption, message));
        }
    }

    /// Records that a backup could not read the latest snapshot.
    pub(super) fn handle_unreadable(&mut self) {
        self.scrub.suspect();
    }

    /// Restarts the background verification (the scrub) with a newly stored snapshot, unless a later snapshot has
    /// already replaced that one.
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
        // Replace a corrupt snapshot by a new one. Wait until the state machine has been given all entries of the
        // corrupt snapshot, because a snapshot with a lower index would not replace it.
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

    /// Replaces the entries of a restored backup by a snapshot of the new cluster, so that new members never replay the
    /// old cluster's memberships.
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
        // Send the latest complete snapshot, even while a newer one is being written. Under load, one snapshot follows
        // the other at once, so waiting might never end.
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
