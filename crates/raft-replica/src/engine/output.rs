//! The jobs that the engine gives to the worker threads, and the reports that it gets back.

use std::io;

use bytes::Bytes;
use raft_cluster::Pid;

use super::packet::{Chunk, ChunkResult, InquiryId, Packet};
use super::refusal::GateChange;
use super::settings::Settings;
use crate::consensus::{ReadNumber, WantedEntries, WriteNumber};
use crate::entry::{HardState, LogEntry, Terms};
use crate::event::Event;
use crate::id::{ClusterId, LogId, MemberId, SnapshotId};
use crate::machine::{Applied, CapturedSnapshot, ChangedValue, StoredSnapshot};
use crate::membership::Servers;
use crate::status::{CheckError, ClusterStatus, Condition, ConditionKind, ReconfigureError};
use crate::storage::{DiskUsage, Retention, Verified};

/// Everything that one turn of the engine has produced. The caller must process the items of each list in order.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// The new peers of the transport, without this server.
    pub peers: Option<Servers>,
    /// The packets to send, each with its next hop, which is either the destination or a relay.
    pub packets: Vec<(Pid, Packet)>,
    pub log: Vec<LogJob>,
    pub apply: Vec<ApplyJob>,
    pub snapshots: Vec<SnapshotJob>,
    pub file_reads: Vec<ReadJob>,
    /// The linearizable reads up to this number may run now.
    pub ready_reads: ReadNumber,
    pub replies: Vec<(CallId, Result<(), CallError>)>,
    /// The inquiries that completed, by their ids.
    pub answers: Vec<(InquiryId, InquiryResult)>,
    pub events: Vec<Event>,
    /// One-off failures, such as a failed file read. Before the turn ends, the engine takes them out of this list and
    /// shows them as conditions in its status.
    pub incidents: Vec<Condition>,
    /// Why a snapshot of this server just failed, for the callers that wait for one.
    pub snapshot_failure: Option<String>,
    /// Tells the command queue to begin or stop refusing commands. The caller must pass this to the queue before it
    /// gives the engine another batch.
    pub gate: Option<GateChange>,
}

/// Identifies an operator's call. The ids are consecutive numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallId(pub u64);

/// The error of a call. Only a reconfiguration can fail for another reason than a timeout.
pub(crate) type CallError = ReconfigureError;

/// The result of an inquiry.
#[derive(Clone, Debug)]
pub(crate) struct InquiryResult {
    /// The status of the cluster. It is complete only for `Question::Status`, because the other inquiries end as soon
    /// as their answer is yes, without waiting for the remaining members.
    pub status: ClusterStatus,
    pub verdict: Result<(), CheckError>,
}

#[derive(Debug)]
pub(crate) enum LogJob {
    Write(LogWrite),
    /// Tells the log that a durable snapshot includes all entries up to this one, so that their segments may be
    /// deleted.
    Compact(LogId),
    /// Sets how many bytes of the segments that a snapshot has replaced stay on disk for followers that are behind.
    Retain(Retention),
    /// Deletes the files that this server left in its data directory before it rejoined with a new member id. They are
    /// no longer needed once the new member has the role (voter or learner) that the server list gives it.
    DeleteFormerFiles(ClusterId),
    /// Marks the data directory as retired, so that the next process starts as a new member.
    Retire,
}

#[derive(Debug)]
pub(crate) struct LogWrite {
    pub number: WriteNumber,
    pub cluster: ClusterId,
    pub state: HardState,
    pub entries: Vec<LogEntry>,
    /// Packets to send when the write is durable.
    pub then: Vec<(Pid, Packet)>,
    /// Whether the engine needs a turn as soon as the write is durable. A leader or a candidate does, whereas a
    /// follower only has to send the packets in `then`.
    pub is_awaited: bool,
}

#[derive(Debug)]
pub(crate) enum ApplyJob {
    Apply(Vec<LogEntry>),
    Capture,
    LoadSnapshot(StoredSnapshot),
}

#[derive(Debug)]
pub(crate) enum SnapshotJob {
    Write(CapturedSnapshot),
    Verify {
        snapshot: SnapshotId,
        offset: u64,
        /// Whether a reader of the snapshot has failed. If so, the storage verifies the file as thoroughly as it can.
        is_suspect: bool,
    },
    /// Gives the space of deleted data in the database back to the file system.
    Trim,
    WriteChunk {
        from: MemberId,
        chunk: Chunk,
        data: Bytes,
    },
}

/// A job for the read worker, which reads files for lagging followers, and does other file operations that must not
/// wait for long.
#[derive(Debug)]
pub(crate) enum ReadJob {
    /// Reads compacted entries from the segments.
    Entries { wanted: WantedEntries, committed: Terms },
    /// Reads a part of a snapshot for the follower `to`. The file stays open until a `Close` job.
    Chunk { to: MemberId, chunk: Chunk, length: u64 },
    /// Closes a snapshot that no follower receives any more.
    Close(SnapshotId),
    /// Prepares a snapshot in advance, so that capturing it is quick. This is a read job because the snapshot worker
    /// may be busy for minutes.
    PrepareSnapshot,
}

/// The result of a job.
#[derive(Debug)]
pub(crate) enum JobResult {
    /// All writes up to this number are durable.
    Written {
        number: WriteNumber,
        is_awaited: bool,
    },
    /// A write failed, and the worker retries it.
    WriteDelayed(io::Error),
    Retired,
    /// A new measurement of the disk's usage and free space.
    Measured(DiskUsage),
    Applied(Applied),
    Snapshot(SnapshotReport),
    /// The current conditions of one kind that the engine cannot observe itself. They replace all earlier conditions of
    /// that kind.
    Conditions(ConditionKind, Vec<Condition>),
}

#[derive(Debug)]
pub(crate) enum SnapshotReport {
    Prepared(io::Result<()>),
    Captured(io::Result<CapturedSnapshot>),
    Written(io::Result<WrittenSnapshot>),
    Trimmed(io::Result<()>),
    Verified {
        snapshot: SnapshotId,
        offset: u64,
        result: Verified,
    },
    /// A backup could not read the latest snapshot.
    Unreadable,
    EntriesRead {
        wanted: WantedEntries,
        entries: io::Result<Vec<LogEntry>>,
    },
    ChunkRead {
        to: MemberId,
        chunk: Chunk,
        data: io::Result<Bytes>,
    },
    ChunkWritten {
        from: MemberId,
        chunk: Chunk,
        result: io::Result<Receipt>,
    },
}

/// A durable snapshot of this server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WrittenSnapshot {
    pub id: SnapshotId,
    pub changed: Option<ChangedValue>,
    /// Whether the writer has read back and verified the whole file, so that the background verification of the
    /// snapshot (the scrub) can start over.
    pub is_read_back: bool,
    /// Whether the check that the snapshot can be decoded was abandoned for lack of free memory.
    pub is_unchecked: bool,
    /// Whether a read transaction that began before the previous checkpoint is still open. Such a transaction keeps the
    /// database from reusing old pages, so the file grows.
    pub has_old_reader: bool,
}

#[derive(Debug)]
pub(crate) enum Receipt {
    /// The chunk did not complete a valid snapshot, so the engine only sends this result to the leader.
    Respond(ChunkResult),
    /// The whole snapshot is checked and durable.
    Complete(StoredSnapshot),
}

impl JobResult {
    /// Returns whether the engine needs a turn at once to handle this result. The caller must also treat `Applied` as
    /// urgent while reads are waiting.
    pub(crate) fn is_urgent(&self, settings: &Settings) -> bool {
        match self {
            Self::Written { is_awaited, .. } => *is_awaited,
            Self::Measured(_) => false,
            Self::Applied(applied) if applied.needs_snapshot => true,
            // Only a deadline in the near future is urgent. The engine takes a turn in every heartbeat interval, so it
            // learns of a later deadline in time anyway.
            Self::Applied(Applied { deadline, time, .. }) => deadline.is_some_and(|deadline| {
                deadline.time.since_epoch() < time.since_epoch() + settings.election_timeouts(2)
            }),
            _ => true,
        }
    }
}
