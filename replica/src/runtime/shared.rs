//! The state that the threads share with the application.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};

use super::changes::Changes;
use super::commands::Commands;
use super::events::Events;
use super::histogram::Histogram;
use super::reads::Reads;
use crate::engine::output::Report;
use crate::engine::{Call, CallError, Stop};
use crate::machine::MachineError;
use crate::status::{Problem, Role, Status};

#[derive(Debug)]
pub(crate) struct Shared {
    pub commands: Commands,
    pub reads: Reads,
    pub changes: Changes,
    pub events: Events,
    pub engine: Signal,
    pub sync_times: Histogram,
    pub response_times: Histogram,
    pub(super) has_stopped: AtomicBool,
    requests: Sender<Request>,
    /// Each job has one report, and the engine limits the jobs.
    reports: Sender<Report>,
    failure: OnceLock<Failure>,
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

/// Wakes a thread. Notifications merge until the thread takes them.
#[derive(Debug)]
pub(crate) struct Signal(Sender<()>);

impl Signal {
    pub(super) fn new() -> (Self, Receiver<()>) {
        let (sender, receiver) = bounded(1);
        (Self(sender), receiver)
    }

    pub(super) fn notify(&self) {
        // Otherwise the thread has a notification already, or has ended.
        let _ = self.0.try_send(());
    }
}

/// Sends a value to a thread. If that has ended or given up, the value is no longer needed.
pub(super) fn deliver<T>(to: &Sender<T>, value: T) {
    let _ = to.send(value);
}

impl Shared {
    pub(super) fn new() -> (Self, Inputs) {
        // Without a buffer, no request is left behind when the engine ends.
        let ((engine, signal), requests, reports) = (Signal::new(), bounded(0), unbounded());
        let shared = Self {
            commands: Commands::default(),
            reads: Reads::default(),
            engine,
            sync_times: Histogram::default(),
            response_times: Histogram::default(),
            has_stopped: AtomicBool::new(false),
            requests: requests.0,
            reports: reports.0,
            events: Events::default(),
            changes: Changes::default(),
            failure: OnceLock::new(),
        };
        (shared, Inputs { signal, requests: requests.1, reports: reports.1 })
    }

    pub(crate) fn status(&self) -> Status {
        self.request(Request::Status).filter(|_| !self.has_stopped()).unwrap_or_else(|| {
            let reason = self.failure().map_or(Stop::Shutdown.to_string(), Failure::to_string);
            Status { problem: Some(Problem::Stopped(reason)), ..Status::new(Role::Stopped) }
        })
    }

    /// Blocks until a call has a result. Returns `None` if the server stops before.
    pub(crate) fn call(&self, call: Call, timeout: Duration) -> Option<Result<(), CallError>> {
        self.request(|reply| Request::Call(call, timeout, reply))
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
        let (is_urgent, is_applied) = (report.is_urgent(), matches!(report, Report::Applied(_)));
        deliver(&self.reports, report);
        if is_urgent || is_applied && !self.reads.is_empty() {
            self.engine.notify();
        }
    }

    /// Stops the server, and ends all calls. The first failure counts, since it has caused the others.
    pub(super) fn stop(&self, result: Result<(), Failure>) {
        if let Err(failure) = result {
            self.failure.get_or_init(|| failure);
        }
        self.has_stopped.store(true, Ordering::Release);
        self.engine.notify();
        self.reads.close();
        self.commands.close();
        self.events.close();
        self.changes.notify();
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.has_stopped.load(Ordering::Acquire)
    }
}
