//! Takes, sends and installs snapshots (Ongaro's thesis, §5.1). Where possible, the leader sends a
//! lagging follower old entries instead of a snapshot. It reads those entries from the *history*,
//! the compacted log segments that are still on disk.
//!
//! - Entries are dropped from memory and from disk only after a worker has reported a durable
//!   snapshot that includes them.
//! - This server takes at most one snapshot at a time. A snapshot takes two jobs (capture and
//!   write), each on a different worker. The engine issues the second job when the first one has
//!   reported its result.
//! - Each submodule counts the jobs that it has in flight. The counts stay correct because a worker
//!   reports the end of every job, even a failed one.

mod compaction;
mod history;
mod receiver;
mod scrub;
mod sender;

use std::io;
use std::time::Duration;

use bytes::Bytes;

pub(super) use self::compaction::Compaction;
use self::history::HistoryReader;
use self::receiver::SnapshotReceiver;
use self::scrub::Scrub;
use self::sender::{SnapshotSender, Transferred};
use super::output::{ApplyJob, LogJob, Output, Receipt, SnapshotJob, WrittenSnapshot};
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

/// Coordinates the submodules (compaction, sending, receiving and verification), and turns their
/// decisions into jobs for the workers and packets for other servers.
#[derive(Debug)]
pub(super) struct SnapshotCoordinator {
    settings: Settings,
    compaction: Compaction,
    sender: SnapshotSender,
    receiver: SnapshotReceiver,
    /// How much disk space the committed entries after the latest snapshot take. The next snapshot
    /// will free this space.
    replaceable_bytes: usize,
    scrub: Scrub,
    history: HistoryReader,
    /// The last snapshot that this process wrote.
    written: Option<WrittenSnapshot>,
    /// Why the last attempt to take a snapshot failed, or `None` if it succeeded or there was none.
    failure: Option<String>,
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

    /// Returns whether this server recently failed to write either its own snapshot or one received
    /// from the leader.
    pub(super) fn have_write_error(&self) -> bool {
        self.are_failing() || self.receiver.is_paused()
    }

    /// Returns a description of the corruption if the latest snapshot was found to be corrupt. If
    /// this server restarted now, it could not load that snapshot.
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
        if let Some(changed) = written.changed {
            let message = format!(
                "snapshots turn `Some(None)` or `Some(())` in `{}` into `None`; use an enum of your own",
                changed.within
            );
            conditions.push(Condition::warning(ConditionKind::SnapshotChangesValue, message));
        }
        conditions
    }

    /// Returns a progress counter for the disk reads that serve lagging followers, or `None` if no
    /// such read is in progress. The counter is the number of reads completed so far. The health
    /// check watches it, and concludes that the disk hangs if the counter stops growing.
    pub(super) fn awaited_read(&self) -> Option<u64> {
        let is_reading = self.sender.is_reading() || self.history.is_reading();
        is_reading.then(|| self.sender.chunks_read() + self.history.completed())
    }

    /// Returns how many bytes of compacted log segments to keep on disk for lagging followers. The
    /// limit is at least the size of the latest snapshot, because up to that size, the old entries
    /// are cheaper to send than the snapshot.
    pub(super) fn retention(&self, reserved_bytes: u64) -> Retention {
        let state_bytes = self.compaction.latest().map_or(0, |latest| latest.size);
        Retention { max_bytes: self.settings.history_bytes.max(state_bytes), reserved_bytes }
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.compaction.tick(elapsed);
        self.sender.tick(elapsed);
        self.receiver.tick(elapsed);
        self.scrub.tick(elapsed);
    }

    pub(super) fn request(&mut self) {
        self.compaction.request();
    }

    /// Requests a snapshot, unless one is under way.
    fn request_unless_writing(&mut self) {
        if !self.compaction.is_writing() {
            self.compaction.request();
        }
    }

    /// Requests an early snapshot to free disk space. Does nothing while a follower is receiving a
    /// snapshot from this server. The transfer keeps the old snapshot file open, so deleting that
    /// file would not free its space.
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

    /// Queues a chunk of the leader's snapshot for writing. Drops the chunk if too many are queued
    /// already, or if a write has failed recently.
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
                    // The message deliberately does not suggest deleting data. A deletion is a
                    // command, and this server cannot apply any command until it has stored the
                    // snapshot.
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
        // If the follower reports that the snapshot is corrupt, verify this server's copy of the
        // file. Do so even if this server has already given up the transfer, because the follower
        // may take so long to check the file that its report arrives late.
        if result == ChunkResult::Corrupt && self.compaction.latest() == Some(chunk.snapshot) {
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
        // Ignore the error if the snapshot is outdated. A newer snapshot may have replaced the file
        // before the worker could open it. That is harmless, because the next transfer will send
        // the newer snapshot.
        if self.compaction.latest() != Some(chunk.snapshot) {
            return;
        }
        if ended.is_some() {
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

    /// Handles the result of writing this server's snapshot. On success, compacts the log up to the
    /// snapshot's last entry. `dispatched` is the last entry that was sent to the state machine.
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
        // The log thread will delete the segments up to `last`, so a wrong index would lose
        // entries.
        assert!(last.index <= dispatched, "a snapshot claims entries that were never applied");
        let later = raft.log().entries_from(last.index.next());
        let committed: Vec<_> = later.take_while(|entry| entry.id.index <= dispatched).collect();
        self.compaction.handle_written(written.id, committed.iter().map(|it| it.size()).sum());
        self.replaceable_bytes = committed.iter().map(|it| it.size_on_disk()).sum();
        self.restart_scrub(written.id);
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
            // Record the corruption as an incident, which stays in the status for a few minutes. A
            // new snapshot will soon replace the corrupt one, but the operator should still learn
            // that the disk needs checking.
            let message = format!("a snapshot was corrupt; check the disk: {cause}");
            output.incidents.push(Condition::warning(ConditionKind::Corruption, message));
        }
    }

    /// Records that the latest snapshot could not be read while a backup was being made. This
    /// triggers a verification of the snapshot file.
    pub(super) fn handle_unreadable(&mut self) {
        self.scrub.suspect();
    }

    /// Tells the scrub (the background verification) that the snapshot `stored` is intact, and that
    /// its next pass begins at the start of that file. Does nothing if a later snapshot has already
    /// replaced `stored`.
    fn restart_scrub(&mut self, stored: SnapshotId) {
        if self.compaction.latest() == Some(stored) {
            self.scrub.handle_replaced();
        }
    }

    /// Begins the jobs that are due. `dispatched` is the last entry that was sent to the state
    /// machine.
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
        // If the latest snapshot is corrupt, take a new one to replace it. First wait until the
        // state machine has been given all entries that the corrupt snapshot covers. Otherwise the
        // new snapshot would have a lower index, and the storage would keep the corrupt one as the
        // latest.
        let can_replace = dispatched >= self.compaction.latest_index();
        if self.corruption().is_some() && can_replace {
            self.request_unless_writing();
        }
        if raft.log().begins_before_origin() {
            self.compact_backup(dispatched, raft);
        }
        if self.compaction.poll_capture() {
            output.apply.push(ApplyJob::Capture);
        }
        output.file_reads.extend(self.history.poll_reads(raft));
        self.send(raft, router, output);
    }

    /// Removes the old cluster's entries from the log after a restore from a backup, and first
    /// requests a snapshot that covers them if there is none yet. New members then receive the
    /// snapshot instead of those entries, so they never replay the old cluster's membership
    /// changes.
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
        // Send the latest complete snapshot, even if a newer one is being written. Under load, the
        // next snapshot begins as soon as the previous one ends, so a transfer that waited for the
        // writing to stop might never begin.
        if let Some(snapshot) = self.compaction.latest().filter(|_| self.scrub.is_intact()) {
            self.sender.begin(&behind, snapshot);
        }
        output.file_reads.extend(self.sender.poll_reads());
        for (to, chunk) in self.sender.poll_offset_requests() {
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
    }
}
