//! The state that a replica's threads share with each other and with the application.

use std::io::{Read, Write};
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use parking_lot::Mutex;
use raft_cluster::Pid;

use super::changes::Changes;
use super::commands::CommandQueue;
use super::control::{Control, Request};
use super::events::Events;
use super::histogram::Histogram;
use super::liveness::Liveness;
use super::reads::ReadQueue;
use super::signal::{Signal, deliver};
use super::slot::Completion;
use super::stop::{Failure, StopFlag};
use super::survey::FailureTolerance;
use crate::backup::{BackupError, BackupInfo, Source};
use crate::engine::output::{JobResult, SnapshotReport};
use crate::engine::{Call, Settings};
use crate::status::{Condition, ConditionKind, Role, Status};
use crate::storage::{Directory, SnapshotStore};

/// The state that a replica's threads share with the application. There is no overall lock, because
/// each field does its own synchronization. The methods of this type are the operations that
/// involve several fields.
#[derive(Debug)]
pub(crate) struct Shared {
    pub commands: CommandQueue,
    pub reads: ReadQueue,
    pub changes: Changes,
    pub events: Events,
    pub control: Control,
    pub stopped: StopFlag,
    pub sync_times: Histogram,
    pub response_times: Histogram,
    pub failure_tolerance: FailureTolerance,
    /// The engine's latest estimate of the cluster time, which is the clock that stamps log
    /// entries. The value is a `Timestamp` in microseconds.
    pub cluster_time: AtomicU64,
    pub settings: Settings,
    pub(super) liveness: Liveness,
    pid: Pid,
    engine: Signal,
    /// Carries the results of jobs to the engine. The channel needs no bound, because each job
    /// produces one report and the engine limits the number of jobs.
    reports: Sender<JobResult>,
    /// The snapshot store, from which backups are read. The store holds the lock on the data
    /// directory, so this field is set to `None` when the server stops.
    snapshots: Mutex<Option<SnapshotStore<Directory>>>,
}

/// The receivers on which the engine thread gets its input from `Shared`.
pub(super) struct Inputs {
    pub signal: Receiver<()>,
    pub requests: Receiver<Request>,
    pub reports: Receiver<JobResult>,
}

impl Shared {
    pub(super) fn new(
        pid: Pid,
        settings: Settings,
        snapshots: SnapshotStore<Directory>,
    ) -> (Self, Inputs) {
        let (engine, signal) = Signal::new();
        let (control, requests) = Control::new();
        let (report_sender, reports) = unbounded();
        let shared = Self {
            commands: CommandQueue::new(engine.clone(), &settings),
            reads: ReadQueue::new(engine.clone()),
            changes: Changes::default(),
            events: Events::default(),
            control,
            stopped: StopFlag::default(),
            sync_times: Histogram::new(),
            response_times: Histogram::new(),
            failure_tolerance: FailureTolerance::default(),
            cluster_time: AtomicU64::new(0),
            liveness: Liveness::new(settings.heartbeat_interval(), Instant::now()),
            settings,
            pid,
            engine,
            reports: report_sender,
            snapshots: Mutex::new(Some(snapshots)),
        };
        (shared, Inputs { signal, requests, reports })
    }

    pub(crate) fn is_live(&self) -> bool {
        !self.stopped.is_set() && self.liveness.is_live(Instant::now())
    }

    pub(crate) fn announce_shutdown(&self) {
        let problem = Condition::problem(ConditionKind::Stopping, "the server is about to stop");
        self.report(JobResult::Conditions(ConditionKind::Stopping, vec![problem]));
    }

    pub(crate) fn status(&self) -> Status {
        self.unless_stopped(self.control.status())
    }

    /// Returns the status, or `None` if the engine thread does not reply in time.
    #[cfg(feature = "prometheus")]
    pub(crate) fn status_within(&self, timeout: Duration) -> Option<Status> {
        let status = self.control.status_within(timeout);
        if status.is_none() && !self.stopped.is_set() {
            return None;
        }
        Some(self.unless_stopped(status))
    }

    fn unless_stopped(&self, status: Option<Status>) -> Status {
        match status {
            Some(status) if !self.stopped.is_set() => status,
            _ => Status { conditions: vec![self.stopped.problem()], ..Status::new(Role::Stopped) },
        }
    }

    /// Writes a backup on the calling thread. `timeout` limits only the initial wait for the
    /// leader, not the writing.
    pub(crate) fn backup(
        &self,
        to: impl Write,
        timeout: Duration,
    ) -> Result<BackupInfo, BackupError> {
        let snapshots = self.begin_backup(timeout)?;
        let source = Source::running(self.pid, &snapshots, |after| self.control.excerpt(after));
        // The store holds the lock on the data directory. Drop it before writing, so that a writer
        // that blocks cannot keep the directory locked after the server has stopped.
        drop(snapshots);
        let result = source.and_then(|source| source.write(to));
        if result.as_ref().is_err_and(BackupError::suggests_corruption) {
            self.report(JobResult::Snapshot(SnapshotReport::Unreadable));
        }
        result
    }

    /// Writes a backup that extends the earlier backup `base` with all commands since then.
    ///
    /// This method reads old log segments while it writes, so it keeps the server's data directory
    /// locked until it returns. The caller must therefore make sure that `base` and `to` fail,
    /// rather than block, once the server stops.
    pub(crate) fn backup_with_base(
        &self,
        base: impl Read,
        directory: Directory,
        to: impl Write,
        timeout: Duration,
    ) -> Result<BackupInfo, BackupError> {
        let snapshots = self.begin_backup(timeout)?;
        let source = Source::running(self.pid, &snapshots, |after| self.control.excerpt(after))?;
        source.write_with_base(base, directory, to)
    }

    /// Waits until this server's commit index covers every command that any server has answered so
    /// far, so that the backup will contain those commands. Returns the snapshot store.
    fn begin_backup(&self, timeout: Duration) -> Result<SnapshotStore<Directory>, BackupError> {
        let barrier = self.control.call(Call::Barrier, timeout).ok_or(BackupError::Stopped)?;
        barrier.map_err(|_| BackupError::TimedOut)?;
        // Log the backup when it begins rather than when it ends. Even a backup that is abandoned
        // just before its end has revealed the whole state.
        #[cfg(feature = "tracing")]
        super::trace::log!(info, "server {} writes a backup", self.pid);
        self.snapshots.lock().clone().ok_or(BackupError::Stopped)
    }

    /// Passes the result of a job to the engine. The engine is woken if the result is urgent, or if
    /// entries were applied while reads are waiting. Other results stay in the channel until the
    /// engine wakes up for another reason.
    pub(crate) fn report(&self, report: JobResult) {
        let is_urgent = report.is_urgent(&self.settings);
        let is_applied = matches!(report, JobResult::Applied(_));
        deliver(&self.reports, report);
        if is_urgent || is_applied && self.reads.are_waiting() {
            self.engine.notify();
        }
    }

    /// Stops the server, and fails all commands, reads and other waits that are still pending.
    pub(super) fn stop(&self, result: Result<(), Failure>) {
        self.stopped.set(result);
        self.engine.notify();
        *self.snapshots.lock() = None;
        self.reads.close();
        self.commands.close();
        self.events.close();
        self.changes.close(Completion::Stopped);
    }
}
