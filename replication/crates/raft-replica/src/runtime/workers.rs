//! The workers that carry out the jobs which the engine hands out, such as writing the log or
//! applying entries. The real threads and the simulation run the same workers.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use raft_cluster::Pid;

use super::memory::{Memory, MeteredReader};
use crate::engine::output::{
    ApplyJob, JobResult, LogJob, LogWrite, ReadJob, Receipt, SnapshotJob, SnapshotReport,
    WrittenSnapshot,
};
use crate::engine::packet::{Chunk, ChunkResult, Packet};
use crate::engine::{Engine, Setup};
use crate::id::Index;
use crate::machine::{
    Applier, CapturedSnapshot, DynMachine, MachineError, Outcomes, Rehearsal, SharedMachine,
    SnapshotCheck, StoredSnapshot,
};
use crate::storage::{
    DiskSpace, Files, History, Incoming, LogMaintenance, Opened, Outgoing, SnapshotStore, Wal,
    WriteError,
};

/// The time between two runs of the log maintenance.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(100);

/// The engine and the workers of one server process. Each of them runs on its own thread.
pub(crate) struct ProcessParts<F: Files> {
    pub engine: Engine,
    pub log: LogWorker<F>,
    pub maintenance: LogMaintenance<F>,
    pub applier: Applier,
    pub snapshots: SnapshotWorker<F>,
    pub reader: ReadWorker<F>,
}

impl<F: Files> ProcessParts<F> {
    pub(crate) fn new(
        setup: Setup,
        opened: Opened<F>,
        machine: Arc<SharedMachine<dyn DynMachine>>,
        check: CheckPolicy,
    ) -> io::Result<Self> {
        let Opened { wal, maintenance, snapshots, history, recovered } = opened;
        let snapshot =
            recovered.snapshot.map(|id| StoredSnapshot::open(&snapshots, id)).transpose()?;
        let version = setup.version;
        let response_bytes = setup.settings.response_bytes;
        let request_limits = setup.settings.requests;
        let engine = Engine::new(setup, recovered, snapshot);
        let applier =
            Applier::new(machine, version, engine.session(), response_bytes, request_limits);
        Ok(Self {
            log: LogWorker { wal, jobs: VecDeque::new() },
            maintenance,
            applier,
            reader: ReadWorker { history, snapshots: snapshots.clone(), open: Vec::new() },
            snapshots: SnapshotWorker { snapshots, check, incoming: None, completed: Index::ZERO },
            engine,
        })
    }

    /// Marks this process as part of a rehearsal, in which a temporary cluster is restored from a
    /// backup and replays the backup's commands. The entries of the backup end at the index at
    /// which the restored cluster was founded.
    ///
    /// A server that joins the temporary cluster sees 0 for that index. This does no harm, because
    /// such a server replays nothing: it receives the state of the backup as a snapshot.
    pub(crate) fn rehearse(&mut self, rehearsal: Rehearsal) {
        let backup_end = self.engine.raft().log().membership().origin.index;
        self.applier.rehearse(rehearsal, backup_end);
    }
}

/// Writes the log.
pub(crate) struct LogWorker<F: Files> {
    wal: Wal<F>,
    jobs: VecDeque<LogJob>,
}

/// The result of a log job: a report for the engine, and the packets that may be sent now that the
/// write is durable.
pub(crate) struct LogResult {
    pub report: JobResult,
    pub packets: Vec<(Pid, Packet)>,
}

impl<F: Files> LogWorker<F> {
    /// Adds a job. Consecutive writes merge, and share one `fdatasync` (group commit).
    pub(crate) fn push(&mut self, job: LogJob) {
        match (self.jobs.back_mut(), job) {
            (Some(LogJob::Write(write)), LogJob::Write(next)) => {
                write.number = next.number;
                write.cluster = next.cluster;
                write.state = next.state;
                write.entries.extend(next.entries);
                write.then.extend(next.then);
                write.is_awaited |= next.is_awaited;
            }
            // Apply a new retention limit at once instead of queueing it. A write at the front of
            // the queue may be waiting for the very disk space that a lower limit frees.
            (_, LogJob::Retain(retention)) => self.wal.retain(retention),
            // Drop all queued jobs. The member is retiring, so it will never acknowledge the writes
            // among them.
            (_, LogJob::Retire) => self.jobs = VecDeque::from([LogJob::Retire]),
            (_, job) => self.jobs.push_back(job),
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Runs queued jobs until one produces a report, or until none are left. If the report is
    /// [`JobResult::WriteDelayed`], the caller should pause before it calls this again.
    ///
    /// After an error, the server must stop. Linux reports a failed write only once, so a retry
    /// could appear to succeed although data was lost.
    pub(crate) fn run(&mut self) -> io::Result<Option<LogResult>> {
        while let Some(job) = self.jobs.pop_front() {
            match job {
                LogJob::Write(write) => return self.write(write).map(Some),
                LogJob::Compact(last) => self.wal.compact(last),
                LogJob::Retain(retention) => self.wal.retain(retention),
                LogJob::DeleteFormerFiles(cluster) => self.wal.delete_former_files(cluster),
                LogJob::Retire => {
                    self.wal.retire()?;
                    return Ok(Some(LogResult { report: JobResult::Retired, packets: Vec::new() }));
                }
            }
        }
        Ok(None)
    }

    fn write(&mut self, write: LogWrite) -> io::Result<LogResult> {
        let LogWrite { number, cluster, state, is_awaited, .. } = write;
        match self.wal.write(cluster, state, &write.entries) {
            Ok(()) => {
                let report = JobResult::Written { number, is_awaited };
                Ok(LogResult { report, packets: write.then })
            }
            Err(WriteError::Failed(error)) => Err(error),
            Err(WriteError::Retry(error)) => {
                // The disk may be full. If a compaction is queued behind this write, release the
                // segments that its snapshot covers now, so that deleting them frees space for the
                // retry.
                for job in &self.jobs {
                    if let LogJob::Compact(last) = job {
                        self.wal.release(*last);
                    }
                }
                self.jobs.push_front(LogJob::Write(write));
                Ok(LogResult { report: JobResult::WriteDelayed(error), packets: Vec::new() })
            }
        }
    }
}

/// The result of one run of the log maintenance: a report of the disk usage, and how long to wait
/// before the next run.
pub(crate) struct MaintenanceResult {
    pub report: JobResult,
    pub pause: Duration,
}

/// Runs the log maintenance once.
pub(crate) fn run_maintenance<F: Files>(
    maintenance: &mut LogMaintenance<F>,
) -> io::Result<MaintenanceResult> {
    let result = maintenance.run();
    let mut usage = maintenance.measure();
    let pause = match result {
        Ok(true) => Duration::ZERO,
        Ok(false) => MAINTENANCE_INTERVAL,
        Err(WriteError::Failed(error)) => return Err(error),
        // A temporary error need not be reported here. If it persists, the log worker reports it
        // when a write needs the space that the maintenance could not allocate.
        Err(WriteError::Retry(error)) => {
            if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
                // Report the disk as full, whatever was measured. The free space that the file
                // system reports does not take the user's quota into account.
                usage.space = usage.space.map(|space| DiskSpace { free_bytes: 0, ..space });
                usage.history_bytes = 0;
            }
            MAINTENANCE_INTERVAL
        }
    };
    Ok(MaintenanceResult { report: JobResult::Measured(usage), pause })
}

/// The result of an apply job: a report for the engine, and the outcomes of any batches that this
/// process proposed and that the job completed, oldest first.
pub(crate) struct ApplyResult {
    pub report: JobResult,
    pub outcomes: Vec<Arc<Outcomes>>,
}

/// Runs a job of the state machine.
pub(crate) fn run_apply_job(
    applier: &mut Applier,
    job: ApplyJob,
) -> Result<ApplyResult, MachineError> {
    let outcomes = match job {
        ApplyJob::Apply(entries) => applier.apply(&entries)?,
        ApplyJob::LoadSnapshot(snapshot) => applier.load_snapshot(snapshot)?,
        ApplyJob::Capture => {
            let report = JobResult::Snapshot(SnapshotReport::Captured(applier.capture()));
            return Ok(ApplyResult { report, outcomes: Vec::new() });
        }
    };
    Ok(ApplyResult { report: JobResult::Applied(applier.applied()), outcomes })
}

/// Reads old entries and snapshots from disk for followers that are behind. This worker has its own
/// thread, so that followers do not have to wait while the snapshot worker writes a new snapshot.
pub(crate) struct ReadWorker<F: Files> {
    history: History<F>,
    snapshots: SnapshotStore<F>,
    /// The open snapshot files that are being sent to followers.
    open: Vec<Outgoing<F>>,
}

impl<F: Files> ReadWorker<F> {
    pub(crate) fn run(&mut self, job: ReadJob) -> Option<JobResult> {
        let report = match job {
            ReadJob::Entries { wanted, committed } => {
                let entries = self.history.read(wanted.after, &committed, wanted.bytes);
                SnapshotReport::EntriesRead { wanted, entries }
            }
            ReadJob::Chunk { to, chunk, length } => {
                SnapshotReport::ChunkRead { to, chunk, data: self.read_chunk(chunk, length) }
            }
            ReadJob::Close(id) => {
                self.open.retain(|file| file.id() != id);
                return None;
            }
        };
        Some(JobResult::Snapshot(report))
    }

    fn read_chunk(&mut self, chunk: Chunk, length: u64) -> io::Result<Bytes> {
        let file = match self.open.iter().position(|file| file.id() == chunk.snapshot) {
            Some(position) => self.open.swap_remove(position),
            None => self.snapshots.open_outgoing(chunk.snapshot)?,
        };
        let data = file.read_chunk(chunk.offset, length)?;
        self.open.push(file);
        Ok(data)
    }
}

/// Decides whether a newly written snapshot is decoded again, to check that the application can
/// restore it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CheckPolicy {
    Never,
    /// Runs the check, but abandons it if memory runs low. The function measures the memory.
    IfItFits(fn() -> Memory),
}

/// Writes, verifies and receives the files of snapshots.
pub(crate) struct SnapshotWorker<F: Files> {
    snapshots: SnapshotStore<F>,
    pub check: CheckPolicy,
    incoming: Option<Incoming<F>>,
    /// The index of the last entry in the latest snapshot that was completely received from a
    /// leader.
    completed: Index,
}

impl<F: Files> SnapshotWorker<F> {
    pub(crate) fn store(&self) -> &SnapshotStore<F> {
        &self.snapshots
    }

    /// Runs a job. If `has_stopped` is set while a snapshot is being written, the snapshot is
    /// discarded, so that it does not delay the shutdown.
    pub(crate) fn run(&mut self, job: SnapshotJob, has_stopped: &AtomicBool) -> JobResult {
        if matches!(job, SnapshotJob::Verify { .. }) {
            self.close_abandoned_transfer();
        }
        JobResult::Snapshot(match job {
            SnapshotJob::Write(snapshot) => {
                SnapshotReport::Written(self.write(snapshot, has_stopped))
            }
            SnapshotJob::Verify { snapshot, offset } => {
                let result = self.snapshots.verify_part(snapshot, offset);
                SnapshotReport::Verified { snapshot, offset, result }
            }
            SnapshotJob::WriteChunk { from, chunk, data } => {
                SnapshotReport::ChunkWritten { from, chunk, result: self.write_chunk(chunk, &data) }
            }
        })
    }

    /// Closes a partly received snapshot file if it has been deleted, which happens when this
    /// server stores a newer snapshot. The disk space of the file is freed only once it is closed.
    /// A leader does not say when it abandons a transfer, so this check runs with each of the
    /// periodic `Verify` jobs.
    fn close_abandoned_transfer(&mut self) {
        // Close the file on an error too. If the transfer is still going on, its next chunk reopens
        // the file.
        self.incoming.take_if(|incoming| !incoming.is_in_place().unwrap_or(false));
    }

    /// Writes a snapshot to a new file, and verifies the file by reading it back before it replaces
    /// the older snapshot.
    fn write(
        &self,
        snapshot: CapturedSnapshot,
        has_stopped: &AtomicBool,
    ) -> io::Result<WrittenSnapshot> {
        let mut writer =
            Cancellable { file: self.snapshots.create(snapshot.header.last)?, has_stopped };
        let state = snapshot.write_to(&mut writer)?;
        // Check for a stop once more. The application's code may have swallowed the error of a
        // cancelled write, as a `BufWriter` does when it is dropped, and the file would then be
        // incomplete.
        writer.check()?;
        let mut is_unchecked = false;
        let id = writer.file.finish_with_check(|content, file_bytes| {
            let Some(check) = state.check else { return Ok(()) };
            let CheckPolicy::IfItFits(measure) = self.check else { return Ok(()) };
            let mut content = MeteredReader::new(content, file_bytes, measure);
            let result = read_back(check, &mut content, has_stopped);
            is_unchecked = content.has_run_out();
            if is_unchecked { Ok(()) } else { result }
        })?;
        Ok(WrittenSnapshot { id, changed: state.changed, is_unchecked })
    }

    fn write_chunk(&mut self, chunk: Chunk, data: &[u8]) -> io::Result<Receipt> {
        let id = chunk.snapshot;
        if id.last.index <= self.completed {
            return Ok(Receipt::Respond(ChunkResult::Done));
        }
        let mut incoming = match self.incoming.take().filter(|incoming| incoming.id() == id) {
            Some(incoming) => incoming,
            None => self.snapshots.open_incoming(id)?,
        };
        incoming.write_chunk(chunk.offset, data)?;
        if incoming.received() < id.size {
            let received = incoming.received();
            self.incoming = Some(incoming);
            return Ok(Receipt::Respond(ChunkResult::Received(received)));
        }
        match incoming.finish() {
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                Ok(Receipt::Respond(ChunkResult::Corrupt))
            }
            result => {
                result?;
                let snapshot = StoredSnapshot::open(&self.snapshots, id)?;
                self.completed = id.last.index;
                Ok(Receipt::Complete(snapshot))
            }
        }
    }
}

fn read_back(
    check: SnapshotCheck,
    file: &mut dyn Read,
    has_stopped: &AtomicBool,
) -> io::Result<()> {
    check.run(&mut Cancellable { file, has_stopped }).map_err(|error| {
        io::Error::new(error.kind(), format!("the state cannot be read back: {error}"))
    })
}

/// A file whose reads and writes fail once the server has stopped.
struct Cancellable<'a, W> {
    file: W,
    has_stopped: &'a AtomicBool,
}

impl<W> Cancellable<'_, W> {
    fn check(&self) -> io::Result<()> {
        if self.has_stopped.load(Ordering::Acquire) {
            return Err(io::Error::other("the server has stopped"));
        }
        Ok(())
    }
}

impl<R: Read> Read for Cancellable<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.check()?;
        self.file.read(buffer)
    }
}

impl<W: Write> Write for Cancellable<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.check()?;
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
