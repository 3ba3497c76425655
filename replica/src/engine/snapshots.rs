//! Takes, sends and installs snapshots (Ongaro's thesis, §5.1).

mod compaction;
mod receiver;
mod scrub;
mod sender;

use std::io;
use std::time::Duration;

use bytes::Bytes;

pub(super) use self::compaction::Compaction;
use self::receiver::SnapshotReceiver;
use self::scrub::Scrub;
use self::sender::{SnapshotSender, Transferred};
use super::output::{ApplyJob, LogJob, Output, Receipt, SnapshotJob, WrittenSnapshot};
use super::packet::{Chunk, ChunkResult, Content};
use super::routing::Router;
use super::settings::Settings;
use crate::consensus::{Progress, Raft};
use crate::encoding::Slice;
use crate::entry::LogEntry;
use crate::event::Event;
use crate::id::{Index, MemberId, SnapshotId};
use crate::machine::CapturedSnapshot;
use crate::status::Warning;
use crate::storage::Verified;

/// For how many election timeouts the leader keeps its log for a silent follower.
const MAX_ABSENCE: u32 = 60;

/// Carries out the decisions of the parts in this module.
#[derive(Debug)]
pub(super) struct Snapshots {
    settings: Settings,
    compaction: Compaction,
    sender: SnapshotSender,
    receiver: SnapshotReceiver,
    scrub: Scrub,
    /// The last snapshot that this process has written.
    written: Option<WrittenSnapshot>,
    /// Why the last attempt has failed, if it has.
    failure: Option<String>,
}

impl Snapshots {
    pub(super) fn new(latest: Option<SnapshotId>, settings: Settings) -> Self {
        Self {
            compaction: Compaction::new(latest, settings.clone()),
            sender: SnapshotSender::new(settings.clone()),
            receiver: SnapshotReceiver::default(),
            scrub: Scrub::new(&settings),
            written: None,
            failure: None,
            settings,
        }
    }

    pub(super) fn compaction(&self) -> &Compaction {
        &self.compaction
    }

    /// Returns whether the last attempt to write a snapshot has failed.
    pub(super) fn are_failing(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns why the next process could not read the latest snapshot.
    pub(super) fn damage(&self) -> Option<&str> {
        self.scrub.damage()
    }

    pub(super) fn warnings(&self) -> Vec<Warning> {
        let mut warnings = Vec::new();
        if let Some(cause) = &self.failure {
            warnings.push(Warning::SnapshotFailed(cause.clone()));
        }
        let Some(written) = self.written else { return warnings };
        if written.is_unchecked {
            warnings.push(Warning::SnapshotUnchecked);
        }
        if let Some(changed) = written.changed {
            warnings.push(Warning::SnapshotChangesValue(changed.within.to_owned()));
        }
        warnings
    }

    /// Tells whether a full log or a follower waits until this server has written or read a snapshot. If so, returns a
    /// number that changes with each progress.
    pub(super) fn awaited(&self, raft: &Raft) -> Option<u64> {
        let is_busy = self.sendable().is_none() || self.sender.is_reading();
        let is_awaited = is_busy && self.followers(raft).any(Progress::needs_snapshot)
            || self.compaction.blocks(raft.log())
            || raft.log().begins_before_origin();
        is_awaited.then(|| self.sender.chunks_read())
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

    /// Takes a snapshot early, since space is scarce. That waits while a follower receives the latest one, because its
    /// transfer would begin again.
    pub(super) fn hurry(&mut self) {
        if !self.sender.is_advancing() {
            self.compaction.hurry();
        }
    }

    pub(super) fn handle_committed(&mut self, entries: &[LogEntry]) {
        self.compaction.handle_committed(entries.iter().map(LogEntry::size).sum());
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
                output.events.push(Event::SnapshotFailed(error.to_string()));
            }
        }
    }

    /// Notes that a received snapshot has replaced the log.
    pub(super) fn handle_installed(&mut self) {
        self.compaction.handle_installed();
    }

    pub(super) fn handle_response(
        &mut self,
        from: MemberId,
        chunk: Chunk,
        result: ChunkResult,
        raft: &mut Raft,
    ) {
        match self.sender.handle_response(from, chunk, result) {
            Some(Transferred::Intact) => raft.handle_snapshot_sent(from, chunk.snapshot.last.index),
            Some(Transferred::Damaged) => self.scrub.suspect(),
            None => {}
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
        // A newer snapshot may have replaced the file.
        if self.compaction.latest() != Some(chunk.snapshot) {
            return;
        }
        match data {
            Ok(data) => router.send(to, Content::InstallSnapshot(chunk, Slice(data))),
            Err(error) => {
                let ended = self.sender.handle_response(to, chunk, ChunkResult::Damaged);
                if ended.is_some() {
                    self.scrub.suspect();
                }
                output.events.push(Event::SnapshotFailed(error.to_string()));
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

    /// Drops the entries that a new snapshot of this server includes. The state machine has got the entries up to
    /// `dispatched`.
    pub(super) fn handle_written(
        &mut self,
        result: io::Result<WrittenSnapshot>,
        dispatched: Index,
        raft: &mut Raft,
        output: &mut Output,
    ) {
        let written = match result {
            Ok(written) => written,
            Err(error) => return self.handle_failure(&error, output),
        };
        self.written = Some(written);
        self.failure = None;

        let last = written.id.last;
        let later = raft.log().entries_from(last.index.next());
        let committed = later.take_while(|entry| entry.id.index <= dispatched);
        self.compaction.handle_written(written.id, committed.map(LogEntry::size).sum());
        self.restart_scrub(written.id);
        raft.compact(last.index, self.settings.trailing_bytes);
        output.log.push(LogJob::Compact(last));
        output.events.push(Event::Snapshot(last.index.0));
    }

    fn handle_failure(&mut self, error: &io::Error, output: &mut Output) {
        self.compaction.handle_failed();
        self.failure = Some(error.to_string());
        output.events.push(Event::SnapshotFailed(error.to_string()));
    }

    pub(super) fn handle_verified(
        &mut self,
        snapshot: SnapshotId,
        offset: u64,
        result: Verified,
        output: &mut Output,
    ) {
        let was_damaged = self.damage().is_some();
        self.scrub.handle_verified(snapshot, offset, result, self.compaction.latest());
        if was_damaged {
            return;
        }
        if let Some(cause) = self.damage() {
            output.events.push(Event::SnapshotDamaged(cause.to_owned()));
        }
    }

    /// Notes that a backup could not read the latest snapshot.
    pub(super) fn handle_unreadable(&mut self) {
        self.scrub.suspect();
    }

    /// Notes a new file, unless a later snapshot has overtaken it.
    fn restart_scrub(&mut self, stored: SnapshotId) {
        if self.compaction.latest() == Some(stored) {
            self.scrub.handle_replaced();
        }
    }

    /// Begins the jobs that are due. The state machine has got the entries up to `dispatched`.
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
        // Only a snapshot that is at least as new replaces the damaged one.
        let can_replace = dispatched >= self.compaction.latest_index();
        if self.damage().is_some() && can_replace && !self.compaction.is_writing() {
            self.compaction.request();
        }
        if raft.log().begins_before_origin() {
            self.compact_backup(dispatched, raft);
        }
        let slowest = self.followers(raft).map(Progress::matched).min();
        let lag_bytes = slowest.map_or(0, |index| raft.log().size_after(index));
        if self.compaction.poll_capture(lag_bytes) {
            output.apply.push(ApplyJob::Capture);
        }
        self.send(raft, router, output);
    }

    /// Replaces the entries of a restored backup by a snapshot of the new cluster.
    fn compact_backup(&mut self, dispatched: Index, raft: &mut Raft) {
        let origin = raft.log().membership().origin.index;
        if self.compaction.latest_index() >= origin {
            raft.compact(origin, 0);
        } else if dispatched >= origin && !self.compaction.is_writing() {
            self.compaction.request();
        }
    }

    /// Continues the transfers to the followers that need a snapshot.
    fn send(&mut self, raft: &Raft, router: &mut Router, output: &mut Output) {
        let behind = raft.progress().filter(|(_, progress)| progress.needs_snapshot());
        let behind: Vec<MemberId> = behind.map(|(id, _)| id).collect();
        self.sender.retain(&behind, self.compaction.latest());
        if let Some(snapshot) = self.sendable() {
            self.sender.begin(&behind, snapshot);
        }
        output.snapshots.extend(self.sender.poll_reads());
        for (to, chunk) in self.sender.poll_probes() {
            router.send(to, Content::InstallSnapshot(chunk, Slice(Bytes::new())));
        }
    }

    fn sendable(&self) -> Option<SnapshotId> {
        self.compaction.sendable().filter(|_| self.scrub.is_intact())
    }

    /// Returns the followers that are worth waiting for.
    fn followers<'a>(&self, raft: &'a Raft) -> impl Iterator<Item = &'a Progress> + use<'a> {
        let limit = self.settings.election_timeouts(MAX_ABSENCE);
        let all = raft.progress().map(|(_, progress)| progress);
        all.filter(move |progress| progress.since_last_contact() < limit)
    }
}
