//! The threads of a replica.
//!
//! | thread | does |
//! |---|---|
//! | engine | decides everything. It never waits for a disk or the state machine |
//! | log | writes the log, with one `fdatasync` for all entries that have gathered |
//! | apply | applies committed entries |
//! | snapshots | writes, reads and receives snapshots |
//! | upkeep | allocates and deletes the files of the log. It sleeps while the log does not change |
//!
//! The threads take their jobs from a channel. The engine limits how many jobs there are: it
//! accepts no entries while the log is full.

mod engine;
mod links;
mod network;
mod workers;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{io, panic};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};
use raft_cluster::{Config, Mailbox, Pid, Server};

use crate::applier::Shared;
use crate::calls::{Reads, Submissions};
use crate::engine::changes::Refusal;
use crate::engine::jobs::Done;
use crate::engine::{Engine, Exclusion};
use crate::entry::SessionId;
use crate::event::Event;
use crate::histogram::Histogram;
use crate::machine::StateMachine;
use crate::membership::Address;
use crate::status::Status;
use crate::storage::{Files, Storage, Upkeep};
use crate::threads::links::Links;
use crate::threads::network::Network;
use crate::workers::{ApplyWorker, LogWorker, SnapshotWorker};

/// How long a shutdown waits for the threads.
const SHUTDOWN: Duration = Duration::from_secs(3);

/// What wakes the engine, besides messages from other servers.
pub(crate) enum Input {
    /// There are new commands, reads or urgent reports.
    Wake,
    /// Another thread had to stop. [`Common`] has the reason.
    Failed,
    TransferLeadership(Pid),
    /// Makes the cluster consist of these servers.
    Reconfigure(BTreeMap<Pid, Address>, Sender<Result<(), Refusal>>),
    Status(Sender<Status>),
    /// Hand the leadership over, then stop.
    Stop,
}

/// What the threads and the calls of the application share.
#[derive(Debug)]
pub(crate) struct Common {
    pub submissions: Submissions,
    pub reads: Reads,
    /// How long the log has taken to write to the disk.
    pub syncs: Arc<Histogram>,
    pub inputs: Sender<Input>,
    /// What the other threads have done.
    pub reports: Sender<Done>,
    /// `None` after the server has stopped, so that the application sees the end of the channel.
    pub events: Mutex<Option<Sender<Event>>>,
    /// Why the server has stopped by itself.
    pub failure: OnceLock<Failure>,
    has_ended: AtomicBool,
}

/// Why a server cannot continue.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{0}")]
    Excluded(Exclusion),
    #[error(
        "the log cannot be written: {0}; replace the disk, then the server by one with a new pid"
    )]
    Log(io::Error),
    #[error(
        "the latest snapshot cannot be restored: {0}; check `restore` and the disk, and start the server again"
    )]
    Restore(io::Error),
    #[error("the state machine has panicked at entry {0}; correct it, and start the server again")]
    StateMachine(u64),
    #[error("the server has lost its network: {0}")]
    Network(String),
    #[error("the thread {0} of the server has panicked, which is a mistake in this library")]
    Thread(String),
    #[error("the disk or the state machine hangs, so these threads have not ended: {0}")]
    Blocked(String),
}

impl Common {
    pub(crate) fn new(inputs: Sender<Input>, reports: Sender<Done>, events: Sender<Event>) -> Self {
        Self {
            submissions: Submissions::default(),
            reads: Reads::default(),
            syncs: Arc::default(),
            inputs,
            reports,
            events: Mutex::new(Some(events)),
            failure: OnceLock::new(),
            has_ended: AtomicBool::new(false),
        }
    }

    /// Notes why the server cannot continue, and ends all calls.
    pub(crate) fn fail(&self, reason: Failure) {
        // The first reason has caused the others.
        let _ = self.failure.set(reason);
        self.end();
        let _ = self.inputs.send(Input::Failed);
    }

    /// Tells the engine what a thread has done. Most reports wait until the engine wakes up anyway.
    pub(crate) fn finish(&self, done: Done) {
        let is_urgent = done.is_urgent();
        let _ = self.reports.send(done);
        if is_urgent {
            let _ = self.inputs.send(Input::Wake);
        }
    }

    /// Returns the state of the server.
    pub(crate) fn status(&self) -> Status {
        let (reply, status) = bounded(1);
        let _ = self.inputs.send(Input::Status(reply));
        let status = status.recv().ok().filter(|_| self.failure.get().is_none());
        status.unwrap_or_else(|| {
            let by_application = || "the application has shut the server down".to_owned();
            Status::stopped(self.failure.get().map_or_else(by_application, ToString::to_string))
        })
    }

    /// Reports an event. An application that reads none misses them.
    pub(crate) fn report(&self, event: Event) {
        if let Some(events) = &*self.events() {
            let _ = events.try_send(event);
        }
    }

    fn events(&self) -> MutexGuard<'_, Option<Sender<Event>>> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends all calls, and the channel of events.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.reads.end();
        self.submissions.end();
        self.events().take();
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }
}

/// The running threads.
#[derive(Debug)]
pub(crate) struct Threads {
    handles: Vec<JoinHandle<()>>,
    /// Disconnects when the last thread ends.
    running: Receiver<()>,
}

/// What the threads start with.
pub(crate) struct Parts<M, F: Files> {
    pub pid: Pid,
    pub engine: Engine,
    pub machine: Arc<Shared<M>>,
    pub own: SessionId,
    pub storage: Storage<F>,
    pub upkeep: Upkeep<F>,
    pub mailbox: Mailbox,
    pub server: Server,
    pub config: Config,
    pub inputs: Receiver<Input>,
    pub reports: Receiver<Done>,
    pub common: Arc<Common>,
}

impl Threads {
    pub(crate) fn spawn<M: StateMachine, F: Files>(parts: Parts<M, F>) -> io::Result<Self> {
        let Parts { pid, engine, machine, own, storage, upkeep, common, .. } = parts;
        let snapshots = storage.snapshots();
        let links = Arc::new(Links::open(&parts.server));
        let (log, log_jobs) = unbounded();
        let (apply, apply_jobs) = unbounded();
        let (files, snapshot_jobs) = unbounded();
        let (written, upkeep_jobs) = bounded(1);
        let log_worker = LogWorker::new(storage, Arc::clone(&common.syncs));
        let apply_worker = ApplyWorker::new(machine, own, snapshots.clone());
        let snapshot_worker = SnapshotWorker::new(snapshots);
        let jobs = engine::Jobs { log, apply, snapshots: files };
        let run_engine = {
            let (common, links) = (Arc::clone(&common), Arc::clone(&links));
            let network = Network::new(pid, parts.config, parts.mailbox, parts.server, links);
            engine::EngineThread::new(engine, network, (parts.inputs, parts.reports), jobs, common)
        };
        let (for_log, for_apply, for_snapshots) =
            (Arc::clone(&common), Arc::clone(&common), Arc::clone(&common));
        let (runs, running) = bounded(0);
        let spawn = |name: &str, run: Box<dyn FnOnce() + Send>| {
            let (common, runs) = (Arc::clone(&common), runs.clone());
            thread::Builder::new().name(format!("{name}-{pid}")).spawn(move || {
                let result = panic::catch_unwind(panic::AssertUnwindSafe(run));
                if result.is_err() {
                    let name = thread::current().name().unwrap_or_default().to_owned();
                    common.fail(Failure::Thread(name));
                }
                drop(runs);
            })
        };
        let handles = vec![
            spawn("engine", Box::new(move || run_engine.run()))?,
            spawn(
                "log",
                Box::new(move || {
                    workers::write_log(log_worker, &log_jobs, &written, &links, &for_log);
                }),
            )?,
            spawn("upkeep", Box::new(move || workers::keep_up(upkeep, &upkeep_jobs)))?,
            spawn(
                "apply",
                Box::new(move || workers::apply(apply_worker, &apply_jobs, &for_apply)),
            )?,
            spawn(
                "snapshots",
                Box::new(move || {
                    workers::handle_snapshots(snapshot_worker, &snapshot_jobs, &for_snapshots);
                }),
            )?,
        ];
        Ok(Self { handles, running })
    }

    /// Waits until all threads have ended. Leaves blocked ones behind, and names them.
    pub(crate) fn join(self) -> Result<(), Failure> {
        if self.running.recv_timeout(SHUTDOWN) == Err(RecvTimeoutError::Timeout) {
            let blocked = self.handles.iter().filter(|handle| !handle.is_finished());
            let names: Vec<&str> = blocked.filter_map(|handle| handle.thread().name()).collect();
            return Err(Failure::Blocked(names.join(", ")));
        }
        // `spawn` catches panics.
        self.handles.into_iter().for_each(|handle| drop(handle.join()));
        Ok(())
    }
}
