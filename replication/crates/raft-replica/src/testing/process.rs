//! A process of a simulated server. It drives the engine and the workers as the threads of the
//! runtime do.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use bytes::Bytes;
use crossbeam_channel::Receiver;
use fastrand::Rng;
use raft_cluster::Pid;

use crate::engine::output::{ApplyJob, JobResult, LogJob, Output, ReadJob, SnapshotJob};
use crate::engine::packet::Packet;
#[cfg(test)]
use crate::engine::tests::audit::Audit;
use crate::engine::{Call, CallId, InquiryId, InquiryResult, Link, Setup, Stop};
use crate::entry::{LogEntry, OpenBatch, Payload, Terms};
use crate::id::{Index, MemberId};
use crate::machine::{DynMachine, MachineError, Outcomes, SharedMachine, SpaceUse, StateMachine};
use crate::membership::{Key, Servers};
use crate::runtime::WRITE_RETRY;
use crate::runtime::commands::CommandQueue;
use crate::runtime::memory::Memory;
use crate::runtime::reads::ReadQueue;
use crate::runtime::signal::Signal;
use crate::runtime::workers::{CheckPolicy, ProcessParts, run_apply_job, run_maintenance};
use crate::storage::{self, OpenError, Owner, SimulatedFiles};
use crate::timestamp::Timestamp;

/// Identifies one of the simulated threads of a process, other than the engine thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Worker {
    Log,
    Apply,
    Snapshots,
    Reader,
    LogMaintenance,
}

impl Worker {
    pub(crate) const ALL: [Self; 5] =
        [Self::Log, Self::Apply, Self::Snapshots, Self::Reader, Self::LogMaintenance];
}

/// Why a process ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Killed,
    Stopped(Stop),
    DiskFailed(String),
    MachineFailed(String),
}

/// An input that is queued for the engine's next turn. The `u64` in `Call` is the number of the
/// call's ticket.
#[derive(Debug)]
pub(crate) enum Input {
    Packet(Pid, Bytes),
    Link(Pid, Link),
    Undeliverable(Pid),
    Call(u64, Call, Duration),
    Shutdown,
}

/// A proposed command that has not entered the command queue of its process yet.
pub(crate) struct Submission {
    /// The number of its ticket.
    pub ticket: u64,
    pub command: OpenBatch,
    pub space_use: SpaceUse,
}

pub(crate) struct Process {
    pub parts: ProcessParts<SimulatedFiles>,
    /// The [`SharedMachine`], which tests downcast in order to read it.
    pub machine: Arc<dyn Any>,
    /// The configuration file with which this process was started.
    pub file: Servers,
    pub url: String,
    pub key: Option<Key>,
    /// The peers of the transport.
    pub peers: Servers,
    /// For each peer whose url has changed, the time at which the connection to the new url is
    /// established.
    pub connecting_until: BTreeMap<Pid, Duration>,
    /// The links that the transport has reported as up or one-way. Each is stored with the peer's
    /// `Server::starts` at the time of the report, which reveals whether the peer has restarted
    /// since.
    pub links: BTreeMap<Pid, (Link, u64)>,
    pub inputs: Vec<Input>,
    pub commands: CommandQueue,
    /// The commands that have not entered `commands` yet, because that queue was full. They are
    /// submitted again, in order, whenever the queue may have space.
    pub retries: VecDeque<Submission>,
    pub reads: ReadQueue,
    /// Receives a notification when `commands` or `reads` needs the engine to take a turn.
    pub signal: Receiver<()>,
    /// The `Instant` that represents virtual time zero. The command queue takes an `Instant`, so it
    /// gets this value plus the virtual time.
    epoch: Instant,
    pub calls: BTreeMap<CallId, u64>,
    /// The answers to the inquiries, by their ids.
    pub answers: BTreeMap<InquiryId, InquiryResult>,
    /// The last entry that the state machine applied.
    pub applied: Index,
    /// The index of the command that a slow state machine pretends to be applying. Only this index
    /// advances while the simulated time passes. The whole job is really applied in one step, after
    /// the delay of its last command.
    current_command: Index,
    /// The virtual time at which the engine needs its next turn.
    pub next_turn: Duration,
    pub last_turn: Duration,
    reports: Vec<JobResult>,
    log_jobs: Vec<LogJob>,
    apply_jobs: VecDeque<ApplyJob>,
    snapshot_jobs: VecDeque<SnapshotJob>,
    read_jobs: VecDeque<ReadJob>,
    is_busy: [bool; Worker::ALL.len()],
    #[cfg(test)]
    pub audit: Audit,
}

/// The readings of a server's clocks, which the engine receives at the beginning of a turn.
#[derive(Clone, Copy)]
pub(crate) struct Clocks {
    pub wall: Timestamp,
    /// The time since the last turn, according to the monotonic clock.
    pub elapsed: Duration,
    /// The speed of the monotonic clock, as a percentage of the true speed.
    pub percent: u32,
}

/// The result of a job.
#[derive(Default)]
pub(crate) struct FinishedJob {
    pub packets: Vec<(Pid, Packet)>,
    outcomes: Vec<Arc<Outcomes>>,
    /// How long the worker waits before its next job.
    pub pause: Duration,
    /// Whether the engine must be woken at once to handle the result.
    pub is_urgent: bool,
}

/// One version of an application. It creates the state machine for each new process that runs this
/// version.
pub(crate) struct Program {
    pub version: u32,
    new_machine: Box<dyn FnMut() -> NewMachine>,
}

/// A state machine as two trait objects: one for applying entries, and one for reading.
struct NewMachine {
    applied: Arc<SharedMachine<dyn DynMachine>>,
    readable: Arc<dyn Any>,
}

impl Program {
    pub(crate) fn new<M: StateMachine>(mut machine: impl FnMut() -> M + 'static) -> Self {
        let new_machine = move || {
            let shared = Arc::new(SharedMachine::new(machine()));
            NewMachine { applied: Arc::clone(&shared) as _, readable: shared }
        };
        Self { version: M::VERSION, new_machine: Box::new(new_machine) }
    }
}

impl Process {
    pub(crate) fn start(
        program: &mut Program,
        setup: Setup,
        files: SimulatedFiles,
        now: Duration,
    ) -> Result<Self, OpenError> {
        let pid = setup.pid;
        let listed_servers = setup.listed.len();
        let new_member = MemberId(Rng::with_seed(!setup.seed).u64(..));
        let owner = Owner { pid, cluster_name: None, new_member, listed_servers };
        let (engine, signal) = Signal::new();
        let commands = CommandQueue::new(engine.clone(), &setup.settings);
        // Pretend that memory is unlimited, so that the simulation does not depend on the machine
        // that runs it.
        let check = CheckPolicy::IfItFits(|| Memory { used_bytes: 0, free_bytes: u64::MAX });
        let key = setup.key.clone();
        let file = setup.listed.clone();
        let opened = storage::open(files, &owner)?;
        let NewMachine { applied, readable } = (program.new_machine)();
        let parts = ProcessParts::new(setup, opened, applied, check)?;
        Ok(Self {
            url: file.get(&pid).expect("the file lists its server").url.clone(),
            key,
            file,
            #[cfg(test)]
            audit: Audit::new(&parts.engine),
            parts,
            machine: readable,
            peers: Servers::new(),
            connecting_until: BTreeMap::new(),
            links: BTreeMap::new(),
            inputs: Vec::new(),
            commands,
            retries: VecDeque::new(),
            reads: ReadQueue::new(engine),
            signal,
            epoch: Instant::now(),
            calls: BTreeMap::new(),
            answers: BTreeMap::new(),
            applied: Index::ZERO,
            current_command: Index::ZERO,
            next_turn: now,
            last_turn: now,
            reports: Vec::new(),
            log_jobs: Vec::new(),
            apply_jobs: VecDeque::new(),
            snapshot_jobs: VecDeque::new(),
            read_jobs: VecDeque::new(),
            is_busy: [false; Worker::ALL.len()],
        })
    }

    /// Returns whether the transport accepts a peer that uses this key.
    pub(crate) fn accepts(&self, peer: Pid, key: Option<&Key>) -> bool {
        let keys = self.peers.get(&peer).map(|address| &address.keys);
        keys.is_some_and(|keys| key.map_or(keys.is_empty(), |key| keys.contains(key)))
    }

    /// Runs one turn of the engine, and queues the resulting jobs for the workers. Returns the rest
    /// of the engine's output, such as packets and events.
    pub(crate) fn turn(&mut self, now: Duration, clocks: Clocks) -> Output {
        let engine = &mut self.parts.engine;
        engine.handle_progress(Index(self.current_command.0.saturating_sub(1)));
        engine.tick(clocks.elapsed, clocks.wall);
        for batch in self.commands.poll(self.epoch + now) {
            engine.propose(batch);
        }
        self.reads.poll(now - self.last_turn, || engine.read());
        for report in self.reports.drain(..) {
            #[cfg(test)]
            self.audit.handle_report(&report);
            engine.handle_report(report);
        }
        for input in self.inputs.drain(..) {
            match input {
                Input::Packet(from, bytes) => engine.handle_packet(from, &bytes),
                Input::Link(peer, link) => engine.handle_link(peer, link),
                Input::Undeliverable(peer) => engine.handle_undeliverable(peer),
                Input::Call(ticket, call, timeout) => {
                    self.calls.insert(engine.call(call, timeout), ticket);
                }
                Input::Shutdown => engine.shutdown(),
            }
        }
        let mut output = engine.poll_output();
        #[cfg(test)]
        self.audit.check_turn(engine, &output);
        if let Some(change) = output.gate.take() {
            self.reads.change_gate(&change);
            for batch in self.commands.change_gate(change) {
                engine.propose(batch);
            }
        }
        self.last_turn = now;
        self.reads.complete(output.ready_reads);
        let commands_timeout =
            self.commands.poll_timeout(self.epoch + now).unwrap_or(Duration::MAX);
        let reads_timeout = self.reads.poll_timeout().unwrap_or(Duration::MAX);
        let engine_timeout = engine.poll_timeout() * 100 / clocks.percent;
        let timeout = engine_timeout.min(commands_timeout).min(reads_timeout);
        self.next_turn = now + timeout.max(Duration::from_micros(1));
        self.answers.extend(output.answers.drain(..));
        self.log_jobs.append(&mut output.log);
        self.apply_jobs.extend(output.apply.drain(..));
        self.snapshot_jobs.extend(output.snapshots.drain(..));
        self.read_jobs.extend(output.file_reads.drain(..));
        output
    }

    /// Marks a worker as busy if it is idle and has a job. Returns `true` in that case, and the
    /// caller must then schedule `end_work`, which actually runs the job.
    pub(crate) fn begin_work(&mut self, worker: Worker) -> bool {
        if self.is_busy[worker as usize] {
            return false;
        }
        self.is_busy[worker as usize] = match worker {
            Worker::Log => {
                for job in self.log_jobs.drain(..) {
                    self.parts.log.push(job);
                }
                !self.parts.log.is_idle()
            }
            Worker::Apply => !self.apply_jobs.is_empty(),
            Worker::Snapshots => !self.snapshot_jobs.is_empty(),
            Worker::Reader => !self.read_jobs.is_empty(),
            Worker::LogMaintenance => true,
        };
        self.is_busy[worker as usize]
    }

    /// Advances `current_command` to the next command of the pending apply job. Returns `false` if
    /// the job has no more commands.
    pub(crate) fn begin_command(&mut self) -> bool {
        let Some(ApplyJob::Apply(entries)) = self.apply_jobs.front() else { return false };
        let next = self.current_command.max(self.applied).next();
        let has_next_command = |entry: &&LogEntry| {
            matches!(entry.payload, Payload::Command(_)) && entry.id.index >= next
        };
        let Some(batch) = entries.iter().find(has_next_command) else { return false };
        self.current_command = next.max(batch.previous_index().next());
        true
    }

    /// Returns whether the pending apply job will call `on_deadline`.
    pub(crate) fn meets_deadline(&self) -> bool {
        let Some(ApplyJob::Apply(entries)) = self.apply_jobs.front() else { return false };
        let Some(deadline) = self.parts.applier.applied().deadline else { return false };
        entries.iter().any(|entry| entry.time >= deadline.time)
    }

    /// Returns whether the job of a worker writes or reads the whole state.
    pub(crate) fn copies_state(&self, worker: Worker) -> bool {
        match worker {
            Worker::Log | Worker::Reader | Worker::LogMaintenance => false,
            Worker::Apply => matches!(self.apply_jobs.front(), Some(ApplyJob::LoadSnapshot(_))),
            Worker::Snapshots => matches!(self.snapshot_jobs.front(), Some(SnapshotJob::Write(_))),
        }
    }

    /// Runs the job that a worker has begun, and marks the worker as idle. A job takes effect all
    /// at once, at the end of its simulated duration.
    pub(crate) fn end_work(&mut self, worker: Worker) -> Result<FinishedJob, Exit> {
        self.is_busy[worker as usize] = false;
        let mut work = FinishedJob::default();
        let Some(report) = self.run(worker, &mut work)? else { return Ok(work) };
        work.is_urgent = report.is_urgent(self.parts.engine.settings());
        match &report {
            JobResult::WriteDelayed(_) => work.pause = WRITE_RETRY,
            JobResult::Applied(applied) => {
                self.applied = applied.index;
                work.is_urgent |= self.reads.are_waiting();
            }
            _ => {}
        }
        self.reports.push(report);
        Ok(work)
    }

    /// Passes the outcomes of the commands that a job has applied to the callers who proposed them.
    pub(crate) fn complete(&self, work: &mut FinishedJob, now: Duration) {
        for outcomes in work.outcomes.drain(..) {
            self.commands.complete(outcomes, self.epoch + now).expect("the outcomes have a batch");
        }
        work.is_urgent |= self.signal.try_recv().is_ok();
    }

    fn run(&mut self, worker: Worker, work: &mut FinishedJob) -> Result<Option<JobResult>, Exit> {
        let disk_failed = |error: io::Error| Exit::DiskFailed(error.to_string());
        let machine_failed = |error| match error {
            MachineError::TooOld(cause) => Exit::Stopped(Stop::TooOld(cause)),
            error => Exit::MachineFailed(error.to_string()),
        };
        let report;
        match worker {
            Worker::Log => {
                let Some(logged) = self.parts.log.run().map_err(disk_failed)? else {
                    return Ok(None);
                };
                report = logged.report;
                work.packets = logged.packets;
            }
            Worker::Apply => {
                let Some(job) = self.apply_jobs.pop_front() else { return Ok(None) };
                let applied =
                    run_apply_job(&mut self.parts.applier, job).map_err(machine_failed)?;
                #[cfg(test)]
                self.audit.check_job(&self.parts.applier, &applied.report, &applied.outcomes);
                report = applied.report;
                work.outcomes = applied.outcomes;
            }
            Worker::Snapshots => {
                let Some(job) = self.snapshot_jobs.pop_front() else { return Ok(None) };
                report = self.parts.snapshots.run(job, &AtomicBool::new(false));
            }
            Worker::Reader => {
                let Some(mut job) = self.read_jobs.pop_front() else { return Ok(None) };
                if let ReadJob::Entries { committed, .. } = &mut job {
                    // A test sets `history_bytes` to 0 to force followers to catch up from a
                    // snapshot. But even the newest segment can still contain compacted entries, so
                    // make the read find none of them.
                    if self.parts.engine.settings().history_bytes == 0 {
                        *committed = Terms::default();
                    }
                }
                return Ok(self.parts.reader.run(job));
            }
            Worker::LogMaintenance => {
                let maintenance =
                    run_maintenance(&mut self.parts.maintenance).map_err(disk_failed)?;
                report = maintenance.report;
                work.pause = maintenance.pause;
            }
        }
        Ok(Some(report))
    }

    /// Finishes the queued log writes after the engine has stopped, and runs the log maintenance
    /// one last time.
    pub(crate) fn finish(&mut self) -> Result<(), Exit> {
        loop {
            let work = self.end_work(Worker::Log)?;
            let must_retry = !work.pause.is_zero();
            if must_retry || !self.begin_work(Worker::Log) {
                break;
            }
        }
        self.end_work(Worker::LogMaintenance)?;
        Ok(())
    }
}
