//! The state that the threads share with the application.

use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};
use parking_lot::Mutex;
use raft_cluster::Pid;

use super::changes::Changes;
use super::commands::{BATCH_BYTES, Commands};
use super::events::Events;
use super::histogram::Histogram;
use super::reads::Reads;
use super::signal::Signal;
use super::slot::Completion;
use super::snapshot_requests::{SnapshotError, SnapshotReply};
use crate::backup::{BackupError, BackupInfo, Excerpt, Source};
use crate::engine::output::{Report, SnapshotReport};
use crate::engine::{Answer, Call, CallError, Question, Settings, Stop};
use crate::id::Index;
use crate::machine::MachineError;
use crate::membership::Servers;
use crate::status::{ClusterStatus, Plan, Problem, ReconfigureError, Role, Status};
use crate::storage::{Directory, Snapshots};

#[derive(Debug)]
pub(crate) struct Shared {
    pub commands: Commands,
    pub reads: Reads,
    pub changes: Changes,
    pub events: Events,
    engine: Signal,
    pub sync_times: Histogram,
    pub response_times: Histogram,
    pub(super) has_stopped: AtomicBool,
    requests: Sender<Request>,
    /// Each job has one report, and the engine limits the jobs.
    reports: Sender<Report>,
    failure: OnceLock<Failure>,
    /// These are closed when the server stops.
    stop_signals: Mutex<Vec<UnixStream>>,
    pid: Pid,
    settings: Settings,
    /// `None` once the server has stopped, since this holds the lock of the directory.
    snapshots: Mutex<Option<Snapshots<Directory>>>,
}

/// The engine's ends of the channels.
pub(super) struct Inputs {
    pub signal: Receiver<()>,
    pub requests: Receiver<Request>,
    pub reports: Receiver<Report>,
}

pub(super) enum Request {
    Call(Call, Duration, Sender<Result<(), CallError>>),
    Status(Sender<Status>),
    Inquire(Question, Duration, Sender<Answer>),
    Plan(Servers, ClusterStatus, Sender<Result<Plan, ReconfigureError>>),
    Target(Sender<Servers>),
    Snapshot(SnapshotReply),
    Excerpt(Index, Sender<Excerpt>),
    Shutdown,
}

/// Why a server has stopped by itself.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Engine(#[from] Stop),
    #[error(transparent)]
    Machine(#[from] MachineError),
    #[error(
        "the log cannot be written: {0}; check the data directory and its disk, and start the server again"
    )]
    Log(#[from] io::Error),
    #[error("the server has lost its network: {0}")]
    Network(String),
    #[error("the {0} thread of the server has panicked, which is a mistake in this library")]
    Panicked(&'static str),
    #[error("the disk or the state machine hangs, so these threads have not ended: {0}")]
    Blocked(String),
}

/// Sends a value to a thread. If that has ended or given up, the value is no longer needed.
pub(super) fn deliver<T>(to: &Sender<T>, value: T) {
    let _ = to.send(value);
}

impl Shared {
    pub(super) fn new(
        pid: Pid,
        settings: Settings,
        snapshots: Snapshots<Directory>,
    ) -> (Self, Inputs) {
        // Without a buffer, no request is left behind when the engine ends.
        let ((engine, signal), requests, reports) = (Signal::new(), bounded(0), unbounded());
        let shared = Self {
            commands: Commands::new(engine.clone(), BATCH_BYTES),
            reads: Reads::new(engine.clone()),
            engine,
            sync_times: Histogram::new(),
            response_times: Histogram::new(),
            has_stopped: AtomicBool::new(false),
            requests: requests.0,
            reports: reports.0,
            events: Events::default(),
            changes: Changes::default(),
            failure: OnceLock::new(),
            stop_signals: Mutex::default(),
            pid,
            settings,
            snapshots: Mutex::new(Some(snapshots)),
        };
        (shared, Inputs { signal, requests: requests.1, reports: reports.1 })
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(crate) fn status(&self) -> Status {
        self.request(Request::Status).filter(|_| !self.has_stopped()).unwrap_or_else(|| Status {
            problem: Some(self.why_stopped()),
            ..Status::new(Role::Stopped)
        })
    }

    pub(crate) fn why_stopped(&self) -> Problem {
        Problem::Stopped(self.failure().map_or(Stop::Shutdown.to_string(), Failure::to_string))
    }

    /// Blocks until an inquiry has its answer. Returns `None` if the server stops before.
    pub(crate) fn inquire(&self, question: Question, timeout: Duration) -> Option<Answer> {
        self.request(|reply| Request::Inquire(question, timeout, reply))
    }

    pub(crate) fn plan(
        &self,
        target: Servers,
        status: ClusterStatus,
    ) -> Option<Result<Plan, ReconfigureError>> {
        self.request(|reply| Request::Plan(target, status, reply))
    }

    /// Returns the committed target, or `None` if the server has stopped.
    pub(crate) fn target(&self) -> Option<Servers> {
        self.request(Request::Target)
    }

    /// Returns a socket that becomes readable at the next [`stop`](Self::stop), for a thread that waits in `poll`.
    pub(crate) fn stop_signal(&self) -> io::Result<UnixStream> {
        let (sender, receiver) = UnixStream::pair()?;
        self.stop_signals.lock().push(sender);
        Ok(receiver)
    }

    /// Blocks until a call has a result. Returns `None` if the server stops before.
    pub(crate) fn call(&self, call: Call, timeout: Duration) -> Option<Result<(), CallError>> {
        self.request(|reply| Request::Call(call, timeout, reply))
    }

    /// Blocks until a new snapshot is durable. Returns the index of its last entry.
    pub(crate) fn snapshot(&self, timeout: Duration) -> Result<u64, SnapshotError> {
        let (reply, response) = bounded(1);
        deliver(&self.requests, Request::Snapshot(reply));
        response.recv_timeout(timeout).map_err(|error| match error {
            RecvTimeoutError::Timeout => SnapshotError::TimedOut,
            RecvTimeoutError::Disconnected => SnapshotError::Stopped,
        })?
    }

    /// Writes a backup in the calling thread. The timeout limits only the wait for the leader.
    pub(crate) fn backup(
        &self,
        to: impl Write,
        timeout: Duration,
    ) -> Result<BackupInfo, BackupError> {
        self.call(Call::Barrier, timeout)
            .ok_or(BackupError::Stopped)?
            .map_err(|_| BackupError::TimedOut)?;
        let snapshots = self.snapshots.lock().clone().ok_or(BackupError::Stopped)?;
        let excerpt = |after| self.request(|reply| Request::Excerpt(after, reply));
        let source = Source::running(self.pid, &snapshots, excerpt);
        // A blocked writer must not keep the directory locked.
        drop(snapshots);
        let result = source.and_then(|source| source.write(to));
        if let Err(BackupError::Directory(_)) = result {
            self.report(Report::Snapshot(SnapshotReport::Unreadable));
        }
        result
    }

    pub(crate) fn failure(&self) -> Option<&Failure> {
        self.failure.get()
    }

    fn request<T>(&self, request: impl FnOnce(Sender<T>) -> Request) -> Option<T> {
        let (reply, response) = bounded(1);
        deliver(&self.requests, request(reply));
        response.iter().next()
    }

    pub(super) fn request_shutdown(&self) {
        deliver(&self.requests, Request::Shutdown);
    }

    /// Passes a report to the engine. Most reports wait until it wakes up anyway.
    pub(super) fn report(&self, report: Report) {
        let is_urgent = report.is_urgent(&self.settings);
        let is_applied = matches!(report, Report::Applied(_));
        deliver(&self.reports, report);
        if is_urgent || is_applied && self.reads.are_waiting() {
            self.engine.notify();
        }
    }

    /// Stops the server, and ends all calls. The first failure counts, since it has caused the others.
    pub(super) fn stop(&self, result: Result<(), Failure>) {
        if let Err(failure) = result {
            self.failure.get_or_init(|| {
                #[cfg(feature = "tracing")]
                super::trace::failure(&failure);
                failure
            });
        }
        self.has_stopped.store(true, Ordering::Release);
        self.engine.notify();
        *self.snapshots.lock() = None;
        self.stop_signals.lock().clear();
        self.reads.close();
        self.commands.close();
        self.events.close();
        self.changes.close(Completion::Stopped);
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.has_stopped.load(Ordering::Acquire)
    }
}
