//! A process of a server in the simulation.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_cluster::Pid;

use crate::applier::{Response, Shared};
use crate::engine::jobs::{ApplyJob, Done, LogJob, SnapshotJob};
use crate::engine::packet::Packet;
use crate::engine::{Engine, Settings};
use crate::entry::Timestamp;
use crate::machine::StateMachine;
use crate::membership::{Address, DiskId};
use crate::storage::{Inspection, SimulatedFiles, Upkeep};
use crate::workers::{ApplyWorker, LogProgress, LogWorker, NO_ROOM, SnapshotWorker};

/// The threads of a process, beside the one of the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Worker {
    Log,
    Apply,
    Snapshots,
}

pub(super) struct Process<M> {
    pub(super) engine: Engine,
    pub(super) machine: Arc<Shared<M>>,
    log: LogWorker<SimulatedFiles>,
    upkeep: Upkeep<SimulatedFiles>,
    apply: ApplyWorker<M, SimulatedFiles>,
    snapshots: SnapshotWorker<SimulatedFiles>,
    log_jobs: VecDeque<LogJob>,
    apply_jobs: VecDeque<ApplyJob>,
    snapshot_jobs: VecDeque<SnapshotJob>,
    /// The servers that the transport lists.
    peers: Vec<Pid>,
    done: Vec<Done>,
    /// All entries up to this index are applied.
    pub(super) applied: u64,
    /// When the engine had its last turn.
    last_turn: Duration,
    /// When it has the next one, unless something happens before.
    next_turn: Duration,
}

/// What a turn of the engine has caused.
pub(super) struct Turn {
    pub(super) packets: Vec<(Pid, Packet)>,
    /// The workers that have new jobs.
    pub(super) workers: [Option<Worker>; 3],
    /// The transport has a new list of servers.
    pub(super) has_other_peers: bool,
}

impl<M: StateMachine> Process<M> {
    /// Starts a process with the data on a disk.
    pub(super) fn start(
        pid: Pid,
        listed: BTreeMap<Pid, Address>,
        files: SimulatedFiles,
        machine: M,
        (settings, now, seed): (Settings, Duration, u64),
    ) -> Result<Self, crate::storage::OpenError> {
        let new_disk = DiskId(seed.rotate_left(32));
        let (storage, upkeep, recovered) = Inspection::new(files, pid, new_disk)?.open()?;
        let snapshots = storage.snapshots();
        let peers = listed.keys().copied().collect();
        let engine = Engine::new(pid, recovered, listed, settings, seed);
        let own = engine.session();
        let machine = Arc::new(Shared::new(machine));
        Ok(Self {
            peers,
            engine,
            upkeep,
            log: LogWorker::new(storage, Arc::default()),
            apply: ApplyWorker::new(Arc::clone(&machine), own, snapshots.clone()),
            snapshots: SnapshotWorker::new(snapshots),
            machine,
            log_jobs: VecDeque::new(),
            apply_jobs: VecDeque::new(),
            snapshot_jobs: VecDeque::new(),
            done: Vec::new(),
            applied: 0,
            last_turn: now,
            next_turn: now,
        })
    }

    /// Returns whether the transport lists a peer. It exchanges no messages with others.
    pub(super) fn knows(&self, peer: Pid) -> bool {
        self.peers.contains(&peer)
    }

    pub(super) fn receive(&mut self, from: Pid, message: Bytes) {
        if self.knows(from) {
            let packet = Packet::from_bytes(message).expect("servers send valid packets");
            self.engine.receive(from, packet);
        }
    }

    /// Does what the engine's thread does when it wakes up.
    pub(super) fn turn(&mut self, now: Duration, clock: Timestamp) -> Turn {
        for done in self.done.drain(..) {
            self.engine.finish(done);
        }
        self.engine.advance(now - self.last_turn, clock);
        self.last_turn = now;
        let output = self.engine.output();
        self.next_turn = now + self.engine.next_timeout();
        if let Some(addresses) = &output.addresses {
            self.peers = addresses.keys().copied().collect();
        }
        let workers = [
            add_jobs(&mut self.log_jobs, output.log).then_some(Worker::Log),
            add_jobs(&mut self.apply_jobs, output.apply).then_some(Worker::Apply),
            add_jobs(&mut self.snapshot_jobs, output.snapshots).then_some(Worker::Snapshots),
        ];
        Turn { packets: output.packets, workers, has_other_peers: output.addresses.is_some() }
    }

    pub(super) fn next_turn(&self) -> Duration {
        self.next_turn
    }

    pub(super) fn wake(&mut self) {
        self.next_turn = Duration::ZERO;
    }

    /// Returns whether the next job of a worker writes or reads the whole state.
    pub(super) fn copies_state(&self, worker: Worker) -> bool {
        match worker {
            Worker::Log => false,
            Worker::Apply => matches!(self.apply_jobs.front(), Some(ApplyJob::Restore(_))),
            Worker::Snapshots => {
                matches!(self.snapshot_jobs.front(), Some(SnapshotJob::Create(..)))
            }
        }
    }

    /// Does the next job of a worker.
    pub(super) fn work(&mut self, worker: Worker) -> io::Result<Work> {
        let mut work = Work::default();
        match worker {
            Worker::Log => {
                match self.log.run(&mut self.log_jobs)? {
                    LogProgress::Done(done, packets) => {
                        work.is_urgent = done.is_urgent();
                        self.done.push(done);
                        work.packets = packets;
                    }
                    LogProgress::NoRoom(_) => (work.has_more, work.pause) = (true, NO_ROOM),
                    LogProgress::Idle => {}
                }
                // In a real process, another thread does this.
                while self.upkeep.run().unwrap_or(false) {}
                work.has_more |= !self.log_jobs.is_empty();
            }
            Worker::Apply => {
                if let Some(job) = self.apply_jobs.pop_front() {
                    let (done, responses) = self.apply.run(job)?;
                    if let Done::Applied { index, .. } = done {
                        self.applied = index;
                    }
                    work.is_urgent = done.is_urgent();
                    self.done.push(done);
                    work.responses = responses;
                }
                work.has_more = !self.apply_jobs.is_empty();
            }
            Worker::Snapshots => {
                if let Some(job) = self.snapshot_jobs.pop_front() {
                    let done = self.snapshots.run(job);
                    work.is_urgent = done.as_ref().is_some_and(Done::is_urgent);
                    self.done.extend(done);
                }
                work.has_more = !self.snapshot_jobs.is_empty();
            }
        }
        Ok(work)
    }
}

/// Adds jobs to the queue of a worker. Returns whether the worker has to wake up.
fn add_jobs<T>(queue: &mut VecDeque<T>, jobs: Vec<T>) -> bool {
    let wakes = queue.is_empty() && !jobs.is_empty();
    queue.extend(jobs);
    wakes
}

#[derive(Default)]
pub(super) struct Work {
    pub(super) packets: Vec<(Pid, Packet)>,
    pub(super) responses: Vec<Response>,
    pub(super) has_more: bool,
    /// How long the worker waits before its next job.
    pub(super) pause: Duration,
    /// The engine must have a turn now.
    pub(super) is_urgent: bool,
}
