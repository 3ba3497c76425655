//! Checks the invariants of an engine after each turn of a simulated server.
//!
//! The audit keeps its own record of the jobs that leave the engine and the reports that come back.
//! If a part of the engine miscounts, the test therefore fails in the same turn, rather than much
//! later, when a snapshot is overdue or a client gets a wrong response.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::engine::output::{
    ApplyJob, JobResult, LogJob, LogWrite, Output, ReadJob, Receipt, SnapshotJob, SnapshotReport,
};
use crate::engine::{CallId, Engine, InquiryId};
use crate::entry::LogEntry;
use crate::event::Event;
use crate::id::{ClusterId, Index, SnapshotId};
use crate::machine::{Applier, Outcomes, Sessions};
use crate::membership::Servers;
use crate::status::Condition;

/// The history of one process, as far as its invariants depend on it.
#[derive(Default)]
pub(crate) struct Audit {
    /// Packets or a backup may be forged, so only the invariants that no input can break are
    /// checked.
    expects_forgeries: bool,
    /// Whether the engine was already retiring or stopped at the end of the previous turn.
    has_left: bool,
    was_leader: bool,
    /// Whether `poll_timeout` returned zero after the previous turn.
    was_impatient: bool,
    jobs: JobsInFlight,
    /// The last entry of the latest snapshot that a worker reported as durable.
    stored: Index,
    /// The end of the log, once the log thread has done its jobs.
    logged: Index,
    /// The cluster of the entries that were logged.
    cluster: Option<ClusterId>,
    /// The last entry in the jobs of the state machine, and the sessions after it.
    dispatched: Index,
    sessions: Sessions,
    /// How many batches of this process received their outcomes.
    answered: u64,
    replies: BTreeSet<CallId>,
    answers: BTreeSet<InquiryId>,
    /// The conditions that an event raised, and none cleared.
    raised: Vec<Condition>,
}

/// The jobs that the engine has begun, and whose reports it has not received.
#[derive(Default)]
pub(in crate::engine) struct JobsInFlight {
    /// The jobs that capture or write a snapshot.
    pub snapshots: usize,
    pub verifications: usize,
    pub chunk_writes: usize,
    pub chunk_reads: usize,
    pub entry_reads: usize,
    pub open_files: Vec<SnapshotId>,
}

impl Audit {
    pub(crate) fn new(engine: &Engine) -> Self {
        Self {
            stored: engine.snapshots.compaction().latest_index(),
            logged: engine.raft.log().last().index,
            ..Self::default()
        }
    }

    pub(crate) fn expect_forgeries(&mut self) {
        self.expects_forgeries = true;
    }

    /// Records a report on its way to the engine.
    pub(crate) fn handle_report(&mut self, report: &JobResult) {
        let JobResult::Snapshot(report) = report else { return };
        self.jobs.handle_report(report);
        let stored = match report {
            SnapshotReport::Written(Ok(written)) => written.id,
            SnapshotReport::ChunkWritten { result: Ok(Receipt::Complete(snapshot)), .. } => {
                snapshot.id
            }
            _ => return,
        };
        self.stored = self.stored.max(stored.last.index);
    }

    /// Checks the result of a job of the state machine.
    pub(crate) fn check_job(
        &mut self,
        applier: &Applier,
        report: &JobResult,
        outcomes: &[Arc<Outcomes>],
    ) {
        if self.expects_forgeries {
            return;
        }
        let JobResult::Applied(applied) = report else {
            // This visits all request ids, as the snapshot does.
            return applier.check_invariants();
        };
        assert!(applier.progress().get() <= applied.index, "the progress is ahead of the state");
        // The command queue matches outcomes to callers only by their order, so each batch must get
        // exactly one.
        self.answered += outcomes.len() as u64;
        if applied.has_session {
            assert_eq!(self.answered, applied.answered, "callers get the outcomes of others");
        }
    }

    pub(crate) fn check_turn(&mut self, engine: &Engine, output: &Output) {
        self.check_results(output);
        if self.has_left {
            return check_silence(engine, output);
        }
        self.jobs.handle_output(output);
        self.check_log_jobs(output);
        self.check_apply_jobs(&output.apply);
        engine.router.check_invariants(&output.packets);
        if let Some(peers) = &output.peers {
            check_peers(engine, peers);
        }
        self.has_left = !engine.lifecycle.takes_part();
        if self.has_left {
            return;
        }
        self.check_books(engine);
        self.check_parts(engine);
        self.check_timeout(engine);
        if !self.expects_forgeries {
            check_replicated_state(engine, &self.sessions);
        }
    }

    /// Checks that the application learns of each result once.
    fn check_results(&mut self, output: &Output) {
        for (id, _) in &output.replies {
            assert!(self.replies.insert(*id), "{id:?} gets a second reply");
        }
        for (id, _) in &output.answers {
            assert!(self.answers.insert(*id), "{id:?} gets a second answer");
        }
        for event in &output.events {
            match event {
                Event::ConditionRaised(condition) => {
                    assert!(!self.raised.contains(condition), "{condition:?} is raised twice");
                    self.raised.push(condition.clone());
                }
                Event::ConditionCleared(condition) => {
                    assert!(self.raised.contains(condition), "{condition:?} was not raised");
                    self.raised.retain(|raised| raised != condition);
                }
                _ => {}
            }
        }
    }

    fn check_log_jobs(&mut self, output: &Output) {
        for (position, job) in output.log.iter().enumerate() {
            match job {
                LogJob::Write(write) => self.check_write(write),
                LogJob::Compact(last) => {
                    assert!(last.index <= self.stored, "no durable snapshot includes {last:?}");
                    if output.events.contains(&Event::SnapshotReceived(last.index.position())) {
                        self.logged = last.index;
                    }
                }
                LogJob::Retire => {
                    assert_eq!(position + 1, output.log.len(), "a job follows the retirement");
                }
                LogJob::Retain(_) | LogJob::DeleteFormerFiles(_) => {}
            }
        }
    }

    /// Checks that a write continues the log on the disk, or replaces an uncommitted part of it.
    fn check_write(&mut self, write: &LogWrite) {
        let Some(first) = write.entries.first() else { return };
        assert!(first.previous_index() <= self.logged, "{:?} leaves a gap on the disk", first.id);
        assert!(first.previous_index() >= self.dispatched, "{:?} is written again", first.id);
        self.logged = end_of(&write.entries, first.previous_index());
        if !self.expects_forgeries {
            let cluster = *self.cluster.get_or_insert(write.cluster);
            assert_eq!(write.cluster, cluster, "a log mixes two clusters");
        }
    }

    /// Checks that the state machine gets each committed command once, and in order.
    fn check_apply_jobs(&mut self, jobs: &[ApplyJob]) {
        for job in jobs {
            match job {
                ApplyJob::Apply(entries) => {
                    self.dispatched = end_of(entries, self.dispatched);
                    for entry in entries {
                        self.check_entry(entry);
                    }
                }
                ApplyJob::LoadSnapshot(snapshot) => {
                    assert!(snapshot.id.last.index <= self.stored, "{snapshot:?} is not durable");
                    self.dispatched = snapshot.id.last.index;
                    self.sessions = snapshot.header.sessions.clone();
                }
                ApplyJob::Capture => {}
            }
        }
    }

    fn check_entry(&mut self, entry: &LogEntry) {
        let takes_effect = self.sessions.apply(&entry.payload);
        if self.expects_forgeries {
            return;
        }
        // Sessions make duplicates harmless, so no client would notice if a leader filled its log
        // with them.
        assert!(takes_effect, "a leader admitted {entry:?}, which changes nothing");
    }

    /// Compares the engine with the jobs and reports so far.
    fn check_books(&self, engine: &Engine) {
        let Engine { raft, router, applying, snapshots, .. } = engine;
        assert_eq!(snapshots.compaction().latest_index(), self.stored, "a snapshot is forgotten");
        assert_eq!(applying.dispatched(), self.dispatched, "a job of the state machine is lost");
        if router.cluster().is_some() {
            assert_eq!(self.logged, raft.log().last().index, "an entry missed the turn's write");
        }
    }

    fn check_parts(&mut self, engine: &Engine) {
        let Engine { raft, applying, .. } = engine;
        applying.check_invariants(raft);
        engine.proposer.check_invariants();
        engine.proposal_filter.check_invariants(raft, applying);
        engine.flow_control.check_invariants(raft);
        engine.snapshots.check_invariants(&self.jobs, raft);
        engine.space.check_invariants();
        engine.members.check_invariants(raft);
        engine.calls.check_invariants(self.replies.len());
        // Skip the turn in which a leader steps down. That can happen in `flush_raft`, after
        // `Leadership` was polled, so its state is reset only in the next turn.
        if !raft.is_leader() && !self.was_leader {
            engine.leadership.check_invariants_of_follower();
        }
        self.was_leader = raft.is_leader();
    }

    /// Checks that no timer stays expired, since the engine's thread would then spin.
    fn check_timeout(&mut self, engine: &Engine) {
        let is_impatient = engine.poll_timeout() == Duration::ZERO;
        assert!(!(is_impatient && self.was_impatient), "a turn ignores an expired timer");
        self.was_impatient = is_impatient;
    }
}

impl JobsInFlight {
    fn handle_output(&mut self, output: &Output) {
        for job in &output.apply {
            self.snapshots += usize::from(matches!(job, ApplyJob::Capture));
        }
        for job in &output.snapshots {
            match job {
                SnapshotJob::Write(_) => self.snapshots += 1,
                SnapshotJob::Verify { .. } => self.verifications += 1,
                SnapshotJob::WriteChunk { .. } => self.chunk_writes += 1,
            }
        }
        for job in &output.file_reads {
            match job {
                ReadJob::Entries { .. } => self.entry_reads += 1,
                ReadJob::Chunk { chunk, .. } => {
                    self.chunk_reads += 1;
                    if !self.open_files.contains(&chunk.snapshot) {
                        self.open_files.push(chunk.snapshot);
                    }
                }
                ReadJob::Close(file) => self.open_files.retain(|open| open != file),
            }
        }
    }

    fn handle_report(&mut self, report: &SnapshotReport) {
        let count = match report {
            SnapshotReport::Captured(_) | SnapshotReport::Written(_) => &mut self.snapshots,
            SnapshotReport::Verified { .. } => &mut self.verifications,
            SnapshotReport::ChunkWritten { .. } => &mut self.chunk_writes,
            SnapshotReport::ChunkRead { .. } => &mut self.chunk_reads,
            SnapshotReport::EntriesRead { .. } => &mut self.entry_reads,
            SnapshotReport::Unreadable => return,
        };
        *count = count.checked_sub(1).expect("each report has a job");
    }
}

/// Returns the last index of entries, which must continue after `previous` without a gap.
fn end_of(entries: &[LogEntry], mut previous: Index) -> Index {
    for entry in entries {
        assert_eq!(entry.previous_index(), previous, "a job skips or repeats an entry");
        previous = entry.id.index;
    }
    previous
}

/// Checks that an engine that is retiring or stopped stays silent. The cluster may already rely on
/// its absence.
fn check_silence(engine: &Engine, output: &Output) {
    assert!(!engine.lifecycle.takes_part(), "a server takes part again");
    assert!(output.packets.is_empty(), "a server that left sends {:?}", output.packets);
    let jobs = output.log.len() + output.apply.len() + output.snapshots.len();
    assert_eq!(jobs + output.file_reads.len(), 0, "a server that left begins a job");
}

/// Checks that the transport can accept a list of peers.
fn check_peers(engine: &Engine, peers: &Servers) {
    assert!(!peers.contains_key(&engine.router.pid()), "a server is its own peer");
    let urls: BTreeSet<&String> = peers.values().map(|address| &address.url).collect();
    assert_eq!(urls.len(), peers.len(), "two peers share a url: {peers:?}");
}

/// Checks the invariants that hold only while all members follow the protocol.
fn check_replicated_state(engine: &Engine, sessions: &Sessions) {
    let dispatched = engine.applying.dispatched();
    assert_eq!(dispatched, engine.raft.commit(), "a committed entry waits for the next turn");
    engine.proposer.check_session(sessions);
    if engine.has_applied_session {
        assert!(!engine.proposer.is_opening(), "a server serves without a session");
    }
    let membership = engine.raft.log().membership();
    if !membership.members.is_empty() {
        assert_eq!(engine.router.cluster(), Some(membership.cluster), "the log is foreign");
    }
}
