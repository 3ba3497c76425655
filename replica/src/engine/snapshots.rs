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
use super::context::Context;
use super::output::{ApplyJob, LogJob, Receipt, SnapshotJob, SnapshotReport, WrittenSnapshot};
use super::packet::{Chunk, ChunkResult, Content};
use super::settings::Settings;
use crate::consensus::{Progress, Raft};
use crate::encoding::Slice;
use crate::entry::LogEntry;
use crate::event::Event;
use crate::id::{MemberId, SnapshotId};
use crate::machine::StoredSnapshot;
use crate::status::Warning;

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

    pub(super) fn handle_chunk(
        &mut self,
        from: MemberId,
        chunk: Chunk,
        data: Bytes,
        cx: &mut Context,
    ) {
        // A slow state machine must not collect open snapshots.
        let is_wanted = cx.raft.leader() == Some(from) && !cx.applying.is_restoring();
        if !cx.raft.needs_snapshot(chunk.snapshot.last) {
            cx.router.send(from, Content::InstallSnapshotResponse(chunk, ChunkResult::Done));
        } else if is_wanted && self.receiver.admit() {
            cx.output.snapshots.push(SnapshotJob::WriteChunk { from, chunk, data });
        }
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

    pub(super) fn handle_report(&mut self, report: SnapshotReport, cx: &mut Context) {
        match report {
            SnapshotReport::Captured(Ok(snapshot)) => {
                cx.output.snapshots.push(SnapshotJob::Write(snapshot));
            }
            SnapshotReport::Written(Ok(written)) => {
                self.written = Some(written);
                self.failure = None;
                self.compact(written.id, cx);
            }
            SnapshotReport::Captured(Err(error)) | SnapshotReport::Written(Err(error)) => {
                self.compaction.handle_failed();
                self.failure = Some(error.to_string());
                report_error(&error, cx);
            }
            SnapshotReport::Verified { snapshot, offset, result } => {
                let was_damaged = self.damage().is_some();
                self.scrub.handle_verified(snapshot, offset, result, self.compaction.latest());
                if let (Some(cause), false) = (self.damage(), was_damaged) {
                    cx.output.events.push(Event::SnapshotDamaged(cause.to_owned()));
                }
            }
            SnapshotReport::Unreadable => self.scrub.suspect(),
            SnapshotReport::ChunkRead { to, chunk, data } => self.send_chunk(to, chunk, data, cx),
            SnapshotReport::ChunkWritten { from, chunk, result } => {
                self.receiver.handle_written();
                match result {
                    Ok(receipt) => self.handle_receipt(from, chunk, receipt, cx),
                    Err(error) => {
                        self.receiver.pause(self.settings.peer_timeout());
                        report_error(&error, cx);
                    }
                }
            }
        }
    }

    fn send_chunk(
        &mut self,
        to: MemberId,
        chunk: Chunk,
        data: io::Result<Bytes>,
        cx: &mut Context,
    ) {
        self.sender.handle_read();
        // A newer snapshot may have replaced the file.
        if self.compaction.latest() != Some(chunk.snapshot) {
            return;
        }
        match data {
            Ok(data) => cx.router.send(to, Content::InstallSnapshot(chunk, Slice(data))),
            Err(error) => {
                self.handle_response(to, chunk, ChunkResult::Damaged, &mut cx.raft);
                report_error(&error, cx);
            }
        }
    }

    /// Drops the entries that a new snapshot of this server includes.
    fn compact(&mut self, snapshot: SnapshotId, cx: &mut Context) {
        let later = cx.raft.log().entries_from(snapshot.last.index.next());
        let committed = later.take_while(|entry| entry.id.index <= cx.applying.dispatched());
        self.compaction.handle_written(snapshot, committed.map(LogEntry::size).sum());
        self.restart_scrub(snapshot);
        cx.raft.compact(snapshot.last.index, self.settings.trailing_bytes);
        cx.output.log.push(LogJob::Compact(snapshot.last));
        cx.output.events.push(Event::Snapshot(snapshot.last.index.0));
    }

    fn handle_receipt(&mut self, from: MemberId, chunk: Chunk, receipt: Receipt, cx: &mut Context) {
        let result = match receipt {
            Receipt::Respond(result) => result,
            Receipt::Complete(snapshot) => {
                self.install(snapshot, cx);
                ChunkResult::Done
            }
        };
        cx.router.send(from, Content::InstallSnapshotResponse(chunk, result));
    }

    /// Replaces the log by a durable snapshot, unless the log has caught up meanwhile.
    fn install(&mut self, snapshot: StoredSnapshot, cx: &mut Context) {
        let last = snapshot.id.last;
        self.compaction.handle_stored(snapshot.id);
        self.restart_scrub(snapshot.id);
        if cx.raft.needs_snapshot(last) {
            // The writes of the old log must reach the disk before the log is replaced there.
            cx.flush_raft();
            cx.raft.install_snapshot(snapshot.empty_log());
            self.compaction.handle_installed();
            cx.output.log.push(LogJob::Compact(last));
            cx.output.apply.push(cx.applying.restore(snapshot));
            cx.output.events.push(Event::SnapshotReceived(last.index.0));
        }
    }

    /// Notes a new file, unless a later snapshot has overtaken it.
    fn restart_scrub(&mut self, stored: SnapshotId) {
        if self.compaction.latest() == Some(stored) {
            self.scrub.handle_replaced();
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context) {
        cx.output.snapshots.extend(self.scrub.poll(self.compaction.latest()));
        // Only a snapshot that is at least as new replaces the damaged one.
        let can_replace = cx.applying.dispatched() >= self.compaction.latest_index();
        if self.damage().is_some() && can_replace && !self.compaction.is_writing() {
            self.compaction.request();
        }
        if cx.raft.log().begins_before_origin() {
            self.compact_backup(cx);
        }
        let matched = self.followers(&cx.raft).map(Progress::matched).min();
        if self.compaction.poll_capture(matched.map_or(0, |index| cx.raft.log().size_after(index)))
        {
            cx.output.apply.push(ApplyJob::Capture);
        }
        let behind = cx.raft.progress().filter(|(_, progress)| progress.needs_snapshot());
        let behind: Vec<MemberId> = behind.map(|(id, _)| id).collect();
        self.sender.retain(&behind, self.compaction.latest());
        if let Some(snapshot) = self.sendable() {
            self.sender.begin(&behind, snapshot);
        }
        cx.output.snapshots.extend(self.sender.poll_reads());
        for (to, chunk) in self.sender.poll_probes() {
            cx.router.send(to, Content::InstallSnapshot(chunk, Slice(Bytes::new())));
        }
    }

    /// Replaces the entries of a restored backup by a snapshot of the new cluster.
    fn compact_backup(&mut self, cx: &mut Context) {
        let origin = cx.raft.log().membership().origin.index;
        if self.compaction.latest_index() >= origin {
            cx.raft.compact(origin, 0);
        } else if cx.applying.dispatched() >= origin && !self.compaction.is_writing() {
            self.compaction.request();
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

fn report_error(error: &io::Error, cx: &mut Context) {
    cx.output.events.push(Event::SnapshotFailed(error.to_string()));
}
