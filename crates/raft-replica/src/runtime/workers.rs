//! The workers that carry out the jobs which the engine hands out, such as writing the log or applying entries. The
//! real threads and the simulation run the same workers.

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
use crate::engine::{Engine, Settings, Setup};
use crate::entry::LogEntry;
use crate::id::{Index, MachineKind};
use crate::machine::{
    Applied, Applier, ApplyProgress, Captured, CapturedSnapshot, DynMachine, FailedCommand,
    MachineError, Outcomes, Rehearsal, SnapshotCheck, StoredSnapshot,
};
use crate::storage::{
    DiskSpace, Files, History, Incoming, LogMaintenance, Opened, Outgoing, SharedStore, Wal,
    WriteError,
};

/// The time between two runs of the log maintenance.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the default settings for a state machine in memory or on disk.
pub(crate) fn default_settings(machine: MachineKind) -> Settings {
    match machine {
        MachineKind::InMemory => Settings::default(),
        // A machine on disk takes a snapshot by checkpointing its database. That is cheap, so it can take snapshots
        // more often and keep a shorter log.
        MachineKind::OnDisk => Settings {
            snapshot_after_bytes: 32 << 20,
            trailing_bytes: 8 << 20,
            database_reserve_bytes: 256 << 20,
            ..Settings::default()
        },
    }
}

/// The engine and the workers of one server process. Each of them runs on its own thread.
pub(crate) struct ProcessParts<F: Files> {
    pub engine: Engine,
    pub log: LogWorker<F>,
    pub maintenance: LogMaintenance<F>,
    pub apply: ApplyWorker<F>,
    pub snapshots: SnapshotWorker<F>,
    pub reader: ReadWorker<F>,
}

impl<F: Files> ProcessParts<F> {
    pub(crate) fn new(
        mut setup: Setup,
        opened: Opened<F>,
        machine: Arc<dyn DynMachine>,
        check: CheckPolicy,
    ) -> io::Result<Self> {
        let Opened { wal, maintenance, snapshots, history, recovered } = opened;
        let snapshot =
            recovered.snapshot.map(|id| StoredSnapshot::open(&snapshots, id)).transpose()?;
        let is_on_disk = setup.machine == MachineKind::OnDisk;
        // A checkpoint syncs the database, which delays log writes on the same disk. Stagger the checkpoints, so that
        // the servers are not all slow at the same time.
        if is_on_disk {
            setup.stagger_snapshots();
        }
        let database_reserve_bytes = setup.settings.database_reserve_bytes;
        let response_bytes = setup.settings.response_bytes;
        let transaction_commands = setup.settings.transaction_commands;
        let request_limits = setup.settings.requests;
        let engine = Engine::new(setup, recovered, snapshot);
        let applier = Applier::new(machine, engine.session(), response_bytes, request_limits);
        let apply = ApplyWorker {
            applier,
            database_reserve_bytes,
            transaction_commands,
            needs_snapshot: false,
            store: is_on_disk.then(|| Arc::clone(&snapshots)),
        };
        // If the previous process stopped because the disk was full, its unfinished writes still occupy space in the
        // database file. Free that space, because replaying the log needs it.
        apply.trim_if_low_on_space(apply.max_changed_bytes());
        Ok(Self {
            log: LogWorker { wal, jobs: VecDeque::new() },
            maintenance,
            apply,
            reader: ReadWorker { history, snapshots: Arc::clone(&snapshots), open: Vec::new() },
            snapshots: SnapshotWorker {
                snapshots,
                check,
                database_reserve_bytes,
                incoming: None,
                completed: Index::ZERO,
            },
            engine,
        })
    }

    /// Marks this process as part of a rehearsal, in which a temporary cluster is restored from a backup and replays
    /// the backup's commands. The entries of the backup end at the index at which the restored cluster was founded.
    ///
    /// A server that joins the temporary cluster sees 0 for that index. This does no harm, because such a server
    /// replays nothing: it receives the state of the backup as a snapshot.
    pub(crate) fn rehearse(&mut self, rehearsal: Rehearsal) {
        let backup_end = self.engine.raft().log().membership().origin.index;
        self.apply.applier.rehearse(rehearsal, backup_end);
    }
}

/// Writes the log.
pub(crate) struct LogWorker<F: Files> {
    wal: Wal<F>,
    jobs: VecDeque<LogJob>,
}

/// The result of a log job: a report for the engine, and the packets that may be sent now that the write is durable.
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
            // Apply a new retention limit at once instead of queueing it. A write at the front of the queue may be
            // waiting for the very disk space that a lower limit frees.
            (_, LogJob::Retain(retention)) => self.wal.retain(retention),
            // Drop all queued jobs. The member is retiring, so it will never acknowledge the writes among them.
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
    /// After an error, the server must stop. Linux reports a failed write only once, so a retry could appear to succeed
    /// although data was lost.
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
                // The disk may be full. If a compaction is queued behind this write, release the segments that its
                // snapshot covers now, so that deleting them frees space for the retry.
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

/// The result of one run of the log maintenance: a report of the disk usage, and how long to wait before the next run.
pub(crate) struct MaintenanceResult {
    pub report: JobResult,
    pub pause: Duration,
}

/// Runs the log maintenance once.
pub(crate) fn run_maintenance<F: Files>(
    maintenance: &mut LogMaintenance<F>,
) -> io::Result<MaintenanceResult> {
    let result = maintenance.run();
    let mut usage = maintenance.measure()?;
    let pause = match result {
        Ok(true) => Duration::ZERO,
        Ok(false) => MAINTENANCE_INTERVAL,
        Err(WriteError::Failed(error)) => return Err(error),
        // A temporary error need not be reported here. If it persists, the log worker reports it when a write needs the
        // space that the maintenance could not allocate.
        Err(WriteError::Retry(error)) => {
            if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
                // Report the disk as full, whatever was measured. The free space that the file system reports does not
                // take the user's quota into account.
                usage.space = usage.space.map(|space| DiskSpace { free_bytes: 0, ..space });
                usage.history_bytes = 0;
            }
            MAINTENANCE_INTERVAL
        }
    };
    Ok(MaintenanceResult { report: JobResult::Measured(usage), pause })
}

/// The result of an apply job: a report for the engine, and the outcomes of any batches that this process proposed and
/// that the job completed, oldest first.
pub(crate) struct ApplyResult {
    pub report: JobResult,
    pub outcomes: Vec<Arc<Outcomes>>,
}

/// Runs the state machine.
pub(crate) struct ApplyWorker<F: Files> {
    applier: Applier,
    /// The snapshot store of a machine on disk, or `None` for a machine in memory. Holding the store keeps the data
    /// directory locked for as long as the machine can write to its database.
    store: Option<SharedStore<F>>,
    database_reserve_bytes: u64,
    transaction_commands: u64,
    /// Whether to ask the engine for a checkpoint, because much of the database has changed. This is cleared when the
    /// engine sends a `Capture` job.
    needs_snapshot: bool,
}

impl<F: Files> ApplyWorker<F> {
    pub(crate) fn run(&mut self, job: ApplyJob) -> Result<ApplyResult, MachineError> {
        let outcomes = match job {
            ApplyJob::Apply(entries) => self.apply(&entries)?,
            ApplyJob::LoadSnapshot(snapshot) => self.applier.load_snapshot(snapshot)?,
            ApplyJob::Capture => {
                self.needs_snapshot = false;
                let report = match self.capture()? {
                    Captured::State(snapshot) => SnapshotReport::Captured(snapshot),
                    #[cfg(feature = "redb")]
                    Captured::Checkpoint { id, has_old_reader } => {
                        let written = WrittenSnapshot {
                            id,
                            changed: None,
                            is_read_back: false,
                            is_unchecked: false,
                            has_old_reader,
                        };
                        SnapshotReport::Written(Ok(written))
                    }
                };
                return Ok(ApplyResult {
                    report: JobResult::Snapshot(report),
                    outcomes: Vec::new(),
                });
            }
        };
        Ok(ApplyResult { report: JobResult::Applied(self.applied()), outcomes })
    }

    pub(crate) fn progress(&self) -> ApplyProgress {
        self.applier.progress()
    }

    /// Returns the command that made [`run`](Self::run) fail, if this process proposed it.
    pub(crate) fn failed_command(&self) -> Option<FailedCommand> {
        self.applier.failed_command()
    }

    /// Applies entries in one or more transactions, and takes a checkpoint between them whenever too much of the
    /// database has changed. Leaving all checkpoints to the engine is not enough: a backlog of small commands, or even
    /// a single batch, could change gigabytes before the engine's `Capture` job runs.
    fn apply(&mut self, mut entries: &[LogEntry]) -> Result<Vec<Arc<Outcomes>>, MachineError> {
        let mut outcomes = Vec::new();
        while let Some(first) = entries.first() {
            let distance = |entry: &LogEntry| entry.id.index.0 - first.id.index.0;
            let count =
                entries.partition_point(|entry| distance(entry) < self.transaction_commands);
            let limit = self.max_changed_bytes();
            let transaction = self.applier.transact(&entries[..count], limit)?;
            outcomes.extend(transaction.outcomes);
            entries = &entries[transaction.entries..];

            let changed_bytes = self.applier.changed_bytes();
            // Ask the engine for a checkpoint at a third of the limit. That early checkpoint pauses the state machine
            // for a shorter time than the one below, which is forced at the full limit.
            self.needs_snapshot |= changed_bytes > limit / 3;
            if changed_bytes > limit {
                // Trim before the checkpoint. Directly after it, any query that is still open would prevent the trim.
                self.trim_if_low_on_space(limit);
                self.capture()?;
            }
        }
        Ok(outcomes)
    }

    /// Captures the state of a machine in memory, or takes a checkpoint of a machine on disk.
    ///
    /// If the disk is almost full, this also aborts old read transactions. While a read transaction is open, redb
    /// reuses no pages, so even deletions make the database file grow.
    fn capture(&self) -> Result<Captured, MachineError> {
        let captured = self.applier.capture()?;
        #[cfg(feature = "redb")]
        if let Captured::Checkpoint { id, has_old_reader: true } = captured {
            if self.has_used_half_of_reserve() {
                self.applier.end_reads()?;
                self.trim_if_low_on_space(self.max_changed_bytes());
                return Ok(Captured::Checkpoint { id, has_old_reader: false });
            }
        }
        Ok(captured)
    }

    #[cfg(feature = "redb")]
    fn has_used_half_of_reserve(&self) -> bool {
        let space = self.store.as_ref().and_then(|store| store.space_for_state());
        space.is_some_and(|space| space.free_bytes < self.database_reserve_bytes / 2)
    }

    /// Trims the database if the disk is low on space, which means giving the pages that the last checkpoint freed back
    /// to the file system. Space counts as low if it has pushed `max_changed_bytes` below its usual value.
    ///
    /// Without the trim, a long batch could fill the disk in spite of its checkpoints. This is because redb may write
    /// to the holes in its sparse file, which takes new disk space, before it reuses the freed pages.
    fn trim_if_low_on_space(&self, max_changed_bytes: u64) {
        let Some(store) = &self.store else { return };
        if max_changed_bytes < self.usual_changed_bytes() {
            // Ignore an error, because the batch may fit without the trim. If the error persists, the next transaction
            // or the engine's regular trim reports it.
            let _ = store.force_trim();
        }
    }

    /// Returns how many bytes of the database may change between two checkpoints when there is enough free space. The
    /// limit is three quarters of the space reserved for the database. The last quarter is left for the command that
    /// exceeds the limit, and for changed pages that are still in the cache.
    fn usual_changed_bytes(&self) -> u64 {
        self.database_reserve_bytes / 4 * 3
    }

    /// Returns how many bytes of the database may currently change between two checkpoints. This is less than
    /// `usual_changed_bytes` if the disk is low on space, so that a server can replay its log even after its reserved
    /// space has been used up.
    fn max_changed_bytes(&self) -> u64 {
        let Some(store) = &self.store else { return u64::MAX };
        let free_bytes = store.space_for_state().map_or(u64::MAX, |space| space.free_bytes);
        let available_bytes = free_bytes.saturating_add(self.applier.changed_bytes());
        self.usual_changed_bytes().min(available_bytes / 2)
    }

    fn applied(&self) -> Applied {
        Applied { needs_snapshot: self.needs_snapshot, ..self.applier.applied() }
    }
}

#[cfg(test)]
impl<F: Files> ApplyWorker<F> {
    pub(crate) fn applier(&self) -> &Applier {
        &self.applier
    }
}

impl<F: Files> Drop for ApplyWorker<F> {
    /// Closes the database. Otherwise an application that keeps its handle could go on reading from the database after
    /// another server has taken over the data directory.
    fn drop(&mut self) {
        if let Some(store) = &self.store {
            store.close();
        }
    }
}

/// Reads old entries and snapshots from disk for followers that are behind. This worker has its own thread, so that
/// followers do not have to wait while the snapshot worker writes a new snapshot.
pub(crate) struct ReadWorker<F: Files> {
    history: History<F>,
    snapshots: SharedStore<F>,
    /// The open snapshot files that are being sent to followers.
    open: Vec<Box<dyn Outgoing>>,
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
            ReadJob::PrepareSnapshot => SnapshotReport::Prepared(self.snapshots.prepare()),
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

/// Decides whether a newly written snapshot is decoded again, to check that the application can restore it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CheckPolicy {
    Never,
    /// Runs the check, but abandons it if memory runs low. The function measures the memory.
    IfItFits(fn() -> Memory),
}

/// Writes, verifies and receives the files of snapshots.
pub(crate) struct SnapshotWorker<F: Files> {
    snapshots: SharedStore<F>,
    pub check: CheckPolicy,
    database_reserve_bytes: u64,
    incoming: Option<Box<dyn Incoming>>,
    /// The index of the last entry in the latest snapshot that was completely received from a leader.
    completed: Index,
}

impl<F: Files> SnapshotWorker<F> {
    pub(crate) fn store(&self) -> &SharedStore<F> {
        &self.snapshots
    }

    /// Runs a job. If `has_stopped` is set while a snapshot is being written, the snapshot is discarded, so that it
    /// does not delay the shutdown.
    pub(crate) fn run(&mut self, job: SnapshotJob, has_stopped: &AtomicBool) -> JobResult {
        if matches!(job, SnapshotJob::Verify { .. }) {
            self.close_abandoned_transfer();
        }
        JobResult::Snapshot(match job {
            SnapshotJob::Write(snapshot) => {
                SnapshotReport::Written(self.write(snapshot, has_stopped))
            }
            SnapshotJob::Verify { snapshot, offset, is_suspect } => {
                let result = if is_suspect {
                    self.snapshots.verify_suspect(snapshot, offset)
                } else {
                    self.snapshots.verify_part(snapshot, offset)
                };
                SnapshotReport::Verified { snapshot, offset, result }
            }
            SnapshotJob::Trim => SnapshotReport::Trimmed(self.snapshots.trim()),
            SnapshotJob::WriteChunk { from, chunk, data } => {
                SnapshotReport::ChunkWritten { from, chunk, result: self.write_chunk(chunk, &data) }
            }
        })
    }

    /// Closes a partly received snapshot file if it has been deleted, which happens when this server stores a newer
    /// snapshot. The disk space of the file is freed only once it is closed. A leader does not say when it abandons a
    /// transfer, so this check runs with each of the periodic `Verify` jobs.
    fn close_abandoned_transfer(&mut self) {
        // Close the file on an error too. If the transfer is still going on, its next chunk reopens the file.
        self.incoming.take_if(|incoming| !incoming.is_in_place().unwrap_or(false));
    }

    /// Writes a snapshot to a new file, and verifies the file by reading it back before it replaces the older snapshot.
    fn write(
        &self,
        snapshot: CapturedSnapshot,
        has_stopped: &AtomicBool,
    ) -> io::Result<WrittenSnapshot> {
        let mut writer =
            Cancellable { file: self.snapshots.create(snapshot.header.last)?, has_stopped };
        let state = snapshot.write_to(&mut writer)?;
        // Check for a stop once more. The application's code may have swallowed the error of a cancelled write, as a
        // `BufWriter` does when it is dropped, and the file would then be incomplete.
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
        Ok(WrittenSnapshot {
            id,
            changed: state.changed,
            is_read_back: true,
            is_unchecked,
            has_old_reader: false,
        })
    }

    fn write_chunk(&mut self, chunk: Chunk, data: &Bytes) -> io::Result<Receipt> {
        let id = chunk.snapshot;
        if id.last.index <= self.completed {
            return Ok(Receipt::Respond(ChunkResult::Done));
        }
        let mut incoming = match self.incoming.take().filter(|incoming| incoming.id() == id) {
            Some(incoming) => incoming,
            None => self.snapshots.open_incoming(id)?,
        };
        if !data.is_empty() {
            self.check_space_for_transfer()?;
        }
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

    /// Fails if an incoming snapshot must not take any more disk space.
    ///
    /// A transfer may use three quarters of the space reserved for the database, so that a server can be replaced even
    /// when all disks have only their reserves left. The last quarter is kept for this server's current database,
    /// because on a completely full disk the server could not even replay its log.
    fn check_space_for_transfer(&self) -> io::Result<()> {
        let space = self.snapshots.space_for_state();
        let Some(DiskSpace { total_bytes, free_bytes }) = space else { return Ok(()) };
        let reserve = self.database_reserve_bytes.min(total_bytes / 4);
        if free_bytes < reserve / 4 {
            return Err(io::Error::new(ErrorKind::StorageFull, "the disk is almost full"));
        }
        Ok(())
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
