//! What the threads beside the engine do with their jobs. The simulation runs the same code.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_cluster::Pid;

use crate::applier::{Applier, Response, Shared};
use crate::engine::jobs::{ApplyJob, Done, LogJob, LogWrite, SnapshotJob};
use crate::engine::packet::Packet;
use crate::engine::transfers::ChunkRequest;
use crate::entry::{Position, SessionId};
use crate::histogram::Histogram;
use crate::machine::{Snapshot, StateMachine};
use crate::rules::Rule;
use crate::snapshot::SnapshotHeader;
use crate::storage::{Files, IncomingSnapshot, Snapshots, Storage, WriteError};

/// How long the log waits for room on a full disk before it tries again.
pub(crate) const NO_ROOM: Duration = Duration::from_millis(500);

/// Writes the log.
pub(crate) struct LogWorker<F: Files> {
    storage: Storage<F>,
    /// A write for which the disk has no room.
    delayed: Option<LogWrite>,
    /// How long the writes have taken.
    times: Arc<Histogram>,
}

/// What the log has done.
pub(crate) enum LogProgress {
    Done(Done, Vec<(Pid, Packet)>),
    /// The disk is full. Try again later.
    NoRoom(io::Error),
    /// There is nothing to do.
    Idle,
}

impl<F: Files> LogWorker<F> {
    pub(crate) fn new(storage: Storage<F>, times: Arc<Histogram>) -> Self {
        Self { storage, delayed: None, times }
    }

    /// Does the first job. Writes that follow each other are one job, and share one `fdatasync`. The
    /// packets have waited for it.
    ///
    /// # Errors
    ///
    /// After an error, the server must not use the disk any more: Linux reports a failed write only once.
    pub(crate) fn run(&mut self, jobs: &mut VecDeque<LogJob>) -> io::Result<LogProgress> {
        if let Some(write) = self.delayed.take() {
            // A snapshot that comes after the write makes room for it.
            for job in jobs.iter().filter(|_| !Rule::SnapshotsMakeRoom.is_off()) {
                if let LogJob::Compact(at) | LogJob::Install(SnapshotHeader { at, .. }) = job {
                    self.storage.release(*at);
                }
            }
            return self.write(write, jobs);
        }
        match jobs.pop_front() {
            None => Ok(LogProgress::Idle),
            Some(LogJob::Write(write)) => self.write(write, jobs),
            Some(LogJob::Install(header)) => {
                self.storage.compact(header.at);
                Ok(LogProgress::Done(Done::Installed(header), Vec::new()))
            }
            Some(LogJob::Compact(snapshot)) => {
                self.storage.compact(snapshot);
                self.run(jobs)
            }
            Some(LogJob::EndLoss) => {
                self.storage.end_loss();
                self.run(jobs)
            }
        }
    }

    fn write(
        &mut self,
        mut write: LogWrite,
        jobs: &mut VecDeque<LogJob>,
    ) -> io::Result<LogProgress> {
        while let Some(LogJob::Write(_)) = jobs.front() {
            let Some(LogJob::Write(next)) = jobs.pop_front() else { break };
            write.number = next.number;
            write.state = next.state.or(write.state);
            write.entries.extend(next.entries);
            write.then.extend(next.then);
            write.is_awaited |= next.is_awaited;
        }
        if write.state.is_some() || !write.entries.is_empty() {
            let begun = Instant::now();
            match self.storage.write(write.state, &write.entries) {
                Ok(()) => self.times.add(begun.elapsed()),
                Err(WriteError::NoRoom(error)) => {
                    self.delayed = Some(write);
                    return Ok(LogProgress::NoRoom(error));
                }
                Err(WriteError::Failed(error)) => return Err(error),
            }
        }
        let LogWrite { number, then, is_awaited, .. } = write;
        Ok(LogProgress::Done(Done::Written { number, is_awaited }, then))
    }
}

/// Applies entries, and captures and restores the state.
pub(crate) struct ApplyWorker<M, F: Files> {
    applier: Applier<M>,
    own: SessionId,
    snapshots: Snapshots<F>,
}

impl<M: StateMachine, F: Files> ApplyWorker<M, F> {
    pub(crate) fn new(machine: Arc<Shared<M>>, own: SessionId, snapshots: Snapshots<F>) -> Self {
        Self { applier: Applier::new(machine, own), own, snapshots }
    }

    /// Returns the index of the last applied entry.
    pub(crate) fn applied(&self) -> u64 {
        self.applier.applied().index
    }

    /// Does a job. Returns the responses to the commands of this process.
    ///
    /// # Errors
    ///
    /// If a snapshot cannot be read. The state is not usable then.
    pub(crate) fn run(&mut self, job: ApplyJob) -> io::Result<(Done, Vec<Response>)> {
        let responses = match job {
            ApplyJob::Apply(entries) => self.applier.apply(&entries),
            ApplyJob::Capture => {
                let (header, snapshot) = self.applier.capture();
                return Ok((Done::Captured(header, snapshot), Vec::new()));
            }
            ApplyJob::Restore(at) => {
                let (header, mut state) = self.snapshots.open(at)?;
                self.applier.restore(header, &mut state)?
            }
        };
        let index = self.applier.applied().index;
        let answered = self.applier.answered(self.own);
        let checksums = self.applier.checksums();
        Ok((Done::Applied { index, answered, checksums }, responses))
    }
}

/// Writes, reads and receives snapshots.
pub(crate) struct SnapshotWorker<F: Files> {
    snapshots: Snapshots<F>,
    /// The index of the last snapshot that has arrived.
    completed: u64,
    incoming: Option<(Position, IncomingSnapshot<F>)>,
}

impl<F: Files> SnapshotWorker<F> {
    pub(crate) fn new(snapshots: Snapshots<F>) -> Self {
        Self { snapshots, completed: 0, incoming: None }
    }

    /// Does a job. Nothing depends on a single attempt, so an error only ends this one.
    pub(crate) fn run(&mut self, job: SnapshotJob) -> Option<Done> {
        match job {
            SnapshotJob::Create(header, snapshot) => {
                let at = header.at;
                let created = self.create(&header, snapshot);
                Some(
                    created
                        .map_or_else(Done::NotCreated, |size| Done::Created { snapshot: at, size }),
                )
            }
            SnapshotJob::Read(request) => Some(Done::Read(request, self.read(&request).ok())),
            // The engine does not know yet that a snapshot has arrived. A further one would replace its file.
            SnapshotJob::Receive { known, .. } if known < self.completed => None,
            SnapshotJob::Receive { from, snapshot, size, .. } => {
                self.receive(snapshot, size).ok()?;
                self.report(from, snapshot)
            }
            SnapshotJob::Add { from, snapshot, offset, data } => {
                let (at, incoming) = self.incoming.as_mut()?;
                if *at != snapshot || offset < incoming.received() {
                    return None;
                }
                if offset == incoming.received() && incoming.write(&data).is_err() {
                    self.incoming = None;
                }
                self.report(from, snapshot)
            }
        }
    }

    fn create(&self, header: &SnapshotHeader, snapshot: Snapshot) -> io::Result<u64> {
        let mut file = self.snapshots.create(header)?;
        snapshot.write_to(&mut file)?;
        file.finish()
    }

    fn read(&self, request: &ChunkRequest) -> io::Result<Bytes> {
        let length = usize::try_from(request.length).unwrap_or(usize::MAX);
        let chunk = self.snapshots.send(request.snapshot)?.read(request.offset, length)?;
        if chunk.len() == length { Ok(chunk) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// Begins to receive a snapshot, unless it arrives already.
    fn receive(&mut self, snapshot: Position, size: u64) -> io::Result<()> {
        if self.incoming.as_ref().is_none_or(|(at, file)| (*at, file.size()) != (snapshot, size)) {
            self.incoming = None;
            self.incoming = Some((snapshot, self.snapshots.receive(snapshot, size)?));
        }
        Ok(())
    }

    /// Reports how much of a snapshot has arrived. Ends it if that is all.
    fn report(&mut self, from: Pid, snapshot: Position) -> Option<Done> {
        let is_current = |(at, _): &mut (Position, IncomingSnapshot<F>)| *at == snapshot;
        let (_, incoming) = self.incoming.take_if(is_current)?;
        let offset = incoming.received();
        if offset < incoming.size() {
            self.incoming = Some((snapshot, incoming));
            return Some(Done::Received { from, snapshot, offset });
        }
        match incoming.finish() {
            Ok(header) => {
                self.completed = self.completed.max(snapshot.index);
                Some(Done::Completed { from, size: offset, header })
            }
            Err(error) => {
                let is_damaged = error.kind() == io::ErrorKind::InvalidData;
                is_damaged.then_some(Done::Rejected { from, snapshot })
            }
        }
    }
}
