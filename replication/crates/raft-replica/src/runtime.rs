//! The threads of a replica, and the queues between them.
//!
//! The engine makes all decisions that safety depends on. The runtime decides only about the work
//! of this process:
//!
//! - when a batch of commands or reads leaves, and when too many commands wait (`commands`,
//!   `reads`).
//! - when waiting callers wake up (`changes`).
//! - which writes share a sync, and whether enough memory is free to check a snapshot (`workers`,
//!   `memory`).
//! - when to measure the failure tolerance for the metrics (`survey`).
//! - that the server stops when any thread ends.
//!
//! | thread | does |
//! |---|---|
//! | engine | runs the engine. It never waits for a disk or the state machine |
//! | log | writes the log, with one `fdatasync` for all entries that accumulated |
//! | apply | runs the state machine |
//! | snapshots | writes, verifies and receives snapshots |
//! | reader | reads old entries and snapshots for followers that are behind |
//! | maintenance | allocates, deletes and checks the files of the log, and measures the free space |
//! | admin | serves the admin socket, with one more thread for each request |
//!
//! The engine bounds the queues of jobs: it accepts no entries while the log is full.

mod changes;
pub(crate) mod commands;
mod control;
mod engine_thread;
mod events;
pub(crate) mod histogram;
mod liveness;
pub(crate) mod memory;
mod network;
pub(crate) mod reads;
mod replies;
mod shared;
pub(crate) mod signal;
mod slot;
mod stack;
mod stop;
mod survey;
#[cfg(feature = "tracing")]
pub(crate) mod trace;
mod transport_faults;
mod wait_group;
pub(crate) mod workers;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvError, RecvTimeoutError, Select, bounded, unbounded};
use raft_cluster::Pid;

pub(crate) use self::commands::Rejection;
pub use self::control::SnapshotError;
use self::engine_thread::{EngineThread, Jobs};
use self::network::Lanes;
pub(crate) use self::network::Network;
pub(crate) use self::shared::Shared;
pub(crate) use self::slot::Claim;
pub(crate) use self::stack::DropOnLargeStack;
pub use self::stack::large_stack_thread;
use self::stop::Failure;
pub(crate) use self::wait_group::WaitGroup;
use self::workers::{
    ApplyResult, LogResult, LogWorker, MaintenanceResult, ProcessParts, ReadWorker, SnapshotWorker,
    run_apply_job, run_maintenance,
};
use crate::engine::output::{ApplyJob, JobResult, LogJob, ReadJob, SnapshotJob};
use crate::machine::Applier;
use crate::storage::{Directory, Files, LogMaintenance};

/// How long the log thread waits before it retries a write that failed temporarily, for example on
/// a full disk.
pub(crate) const WRITE_RETRY: Duration = Duration::from_millis(500);

/// The running threads of a replica. Dropping this value shuts the threads down.
#[derive(Debug)]
pub(crate) struct Threads {
    pid: Pid,
    shared: Arc<Shared>,
    handles: Vec<JoinHandle<()>>,
    running: WaitGroup,
    shutdown_timeout: Duration,
}

impl Threads {
    pub(crate) fn start(
        pid: Pid,
        parts: ProcessParts<Directory>,
        network: Network,
        shutdown_timeout: Duration,
    ) -> io::Result<Self> {
        let ProcessParts { engine, log, maintenance, mut applier, mut snapshots, mut reader } =
            parts;
        let (shared, inputs) =
            Shared::new(pid, engine.settings().clone(), snapshots.store().clone());
        let mut threads = Self {
            pid,
            shared: Arc::new(shared),
            handles: Vec::new(),
            running: WaitGroup::new(),
            shutdown_timeout,
        };
        let (log_sender, log_jobs) = unbounded();
        let (apply_sender, apply_jobs) = unbounded();
        let (snapshot_sender, snapshot_jobs) = unbounded();
        let (read_sender, read_jobs) = unbounded();
        let jobs = Jobs {
            log: log_sender,
            apply: apply_sender,
            snapshots: snapshot_sender,
            reader: read_sender,
        };
        let lanes = Arc::clone(network.lanes());
        // Nothing is ever sent on this channel. The log thread owns the sender, so the channel
        // disconnects when that thread ends, which tells the maintenance thread to finish too.
        let (logging, log_ended) = bounded::<()>(0);
        let engine = EngineThread::new(engine, network, inputs, jobs, applier.progress());

        // The engine thread needs a large stack because a copy of the state passes through it on
        // the way to the snapshot thread. If the server stops at that moment, the engine drops the
        // copy, which can recurse deeply.
        threads.spawn_with(large_stack_thread(), "engine", engine, EngineThread::run)?;
        threads.spawn("log", (log, logging), move |(log, _), shared| {
            write_log(log, &log_jobs, &lanes, shared)
        })?;
        threads.spawn("maintenance", maintenance, move |maintenance, shared| {
            maintain_log(maintenance, &log_ended, shared)
        })?;
        threads.spawn_with(large_stack_thread(), "apply", apply_jobs, move |jobs, shared| {
            apply_entries(&mut applier, jobs, shared)
        })?;
        threads.spawn_with(
            large_stack_thread(),
            "snapshots",
            snapshot_jobs,
            move |jobs, shared| {
                handle_snapshots(&mut snapshots, jobs, shared);
                Ok(())
            },
        )?;
        threads.spawn("reader", read_jobs, move |jobs, shared| {
            read_files(&mut reader, jobs, shared);
            Ok(())
        })?;
        Ok(threads)
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Starts a thread that calls `run` with `state`. The server stops when any of its threads
    /// ends.
    ///
    /// The thread records why it ended before it drops `state`. Dropping `state` may disconnect
    /// channels and so end other threads, and by then the original cause must already be recorded.
    pub(crate) fn spawn<S: Send + 'static>(
        &mut self,
        name: &'static str,
        state: S,
        run: impl FnOnce(&mut S, &Shared) -> Result<(), Failure> + Send + 'static,
    ) -> io::Result<()> {
        self.spawn_with(thread::Builder::new(), name, state, run)
    }

    fn spawn_with<S: Send + 'static>(
        &mut self,
        builder: thread::Builder,
        name: &'static str,
        mut state: S,
        run: impl FnOnce(&mut S, &Shared) -> Result<(), Failure> + Send + 'static,
    ) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        let token = self.running.token();
        #[cfg(feature = "tracing")]
        let span = tracing::error_span!(target: trace::TARGET, "replica", pid = self.pid.as_u32());
        let handle = builder.name(format!("{name}-{}", self.pid)).spawn(move || {
            #[cfg(feature = "tracing")]
            let _entered = span.enter();
            let result = catch_unwind(AssertUnwindSafe(|| run(&mut state, &shared)));
            shared.stop(result.unwrap_or(Err(Failure::Panicked(name))));
            drop(state);
            drop(token);
        })?;
        self.handles.push(handle);
        Ok(())
    }
}

impl Drop for Threads {
    /// Shuts the server down, and waits for all threads to end. Threads that are still blocked
    /// after the shutdown timeout are left running. Their names are recorded in a
    /// `Failure::Blocked`, unless the server has already failed for another reason.
    fn drop(&mut self) {
        self.shared.control.shutdown();
        if !self.running.wait(self.shutdown_timeout) {
            let blocked = self.handles.iter().filter(|handle| !handle.is_finished());
            let names: Vec<&str> = blocked.filter_map(|handle| handle.thread().name()).collect();
            self.shared.stop(Err(Failure::Blocked(names.join(", "))));
        }
    }
}

/// Blocks until a job arrives. This uses `Select` because a plain `recv` yields the CPU several
/// times before it sleeps, which takes milliseconds on a busy machine.
fn next_job<T>(jobs: &Receiver<T>) -> Result<T, RecvError> {
    let mut select = Select::new();
    select.recv(jobs);
    select.select().recv(jobs)
}

/// Runs the state machine, and passes its results to the engine and to the callers.
fn apply_entries(
    applier: &mut Applier,
    jobs: &Receiver<ApplyJob>,
    shared: &Shared,
) -> Result<(), Failure> {
    loop {
        let job = match shared.changes.announce(Instant::now()) {
            Some(end_of_pause) => jobs.recv_deadline(end_of_pause),
            None => next_job(jobs).map_err(RecvTimeoutError::from),
        };
        let job = match job {
            Ok(job) if !shared.stopped.is_set() => job,
            Ok(_) | Err(RecvTimeoutError::Disconnected) => return Ok(()),
            Err(RecvTimeoutError::Timeout) => continue,
        };
        let result = run_apply_job(applier, job);
        if let Some(command) = applier.failed_command() {
            shared.commands.blame(command);
        }
        let ApplyResult { report, outcomes } = result?;
        // Publish the applied index before waking any caller. Otherwise a caller could get its
        // response, or return from a barrier, and then read an applied index that is older than its
        // own entry.
        if let JobResult::Applied(applied) = &report {
            shared.changes.handle_applied(applied.index);
        }
        shared.report(report);
        let now = Instant::now();
        for batch in outcomes {
            if let Some(submitted) = shared.commands.complete(batch, now) {
                shared.response_times.add(now - submitted);
            }
        }
    }
}

/// Does the jobs of the snapshot worker.
fn handle_snapshots<F: Files>(
    snapshots: &mut SnapshotWorker<F>,
    jobs: &Receiver<SnapshotJob>,
    shared: &Shared,
) {
    for job in jobs {
        if shared.stopped.is_set() {
            return;
        }
        let report = snapshots.run(job, shared.stopped.as_atomic());
        shared.report(report);
    }
}

/// Does the jobs of the read worker.
fn read_files<F: Files>(reader: &mut ReadWorker<F>, jobs: &Receiver<ReadJob>, shared: &Shared) {
    for job in jobs {
        if shared.stopped.is_set() {
            return;
        }
        if let Some(report) = reader.run(job) {
            shared.report(report);
        }
    }
}

/// Runs the log thread. After each write, it sends the packets that had to wait until the write was
/// durable.
fn write_log<F: Files>(
    log: &mut LogWorker<F>,
    jobs: &Receiver<LogJob>,
    lanes: &Lanes,
    shared: &Shared,
) -> Result<(), Failure> {
    loop {
        if log.is_idle() {
            let Ok(job) = next_job(jobs) else { return Ok(()) };
            log.push(job);
        }
        for job in jobs.try_iter() {
            log.push(job);
        }
        let begun = Instant::now();
        let Some(LogResult { report, packets }) = log.run()? else { continue };
        for (to, packet) in packets {
            // The packet may be dropped. That is safe, because the peer repeats a request that gets
            // no response.
            lanes.send(to, &packet);
        }
        let is_delayed = matches!(report, JobResult::WriteDelayed(_));
        shared.report(report);
        if !is_delayed {
            shared.sync_times.add(begun.elapsed());
        } else if shared.stopped.is_set() {
            return Ok(());
        } else {
            let retry = Instant::now() + WRITE_RETRY;
            while let Ok(job) = jobs.recv_deadline(retry) {
                log.push(job);
            }
        }
    }
}

/// Runs the log maintenance at regular intervals, and one last time after the log thread has ended.
fn maintain_log<F: Files>(
    maintenance: &mut LogMaintenance<F>,
    log_ended: &Receiver<()>,
    shared: &Shared,
) -> Result<(), Failure> {
    let mut pause = Duration::ZERO;
    loop {
        let is_last = log_ended.recv_timeout(pause) == Err(RecvTimeoutError::Disconnected);
        let MaintenanceResult { report, pause: next_pause } = run_maintenance(maintenance)?;
        if is_last {
            return Ok(());
        }
        shared.report(report);
        pause = next_pause;
    }
}
