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

/// Everything that one turn of the engine has produced. The caller must process the items of each
/// list in order.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// The new list of peers that the transport must connect to, if the list has changed. It
    /// excludes this server.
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
    /// One-off failures, such as a failed file read. This list is internal to the engine, and the
    /// caller can ignore it. The engine's components add failures here during a turn, and the
    /// engine moves them into its status before it returns the output.
    pub incidents: Vec<Condition>,
    /// The error message, if an attempt to take a snapshot failed in this turn. It is passed on to
    /// the application's calls that are waiting for a snapshot.
    pub snapshot_failure: Option<String>,
    /// If set, the queue through which the application submits commands must start or stop
    /// rejecting them. The caller must pass this change to the queue before it gives the engine
    /// another batch of commands.
    pub gate: Option<GateChange>,
}

/// Identifies an operator's call. The ids are consecutive numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallId(pub u64);

/// The error of an operator's call. This is an alias of `ReconfigureError` because all other calls
/// can only time out, and that type covers timeouts as well.
pub(crate) type CallError = ReconfigureError;

/// The result of an inquiry.
#[derive(Clone, Debug)]
pub(crate) struct InquiryResult {
    /// The status of the cluster. Only a `Question::Status` inquiry waits for all members. The
    /// other inquiries end as soon as their answer is yes, so their status may lack the reports of
    /// some members.
    pub status: ClusterStatus,
    pub verdict: Result<(), CheckError>,
}

#[derive(Debug)]
pub(crate) enum LogJob {
    Write(LogWrite),
    /// Tells the log that a durable snapshot includes all entries up to the given one. The log may
    /// delete the segment files that contain only such entries.
    Compact(LogId),
    /// Sets how many bytes of old log segments are kept on disk after a snapshot has made them
    /// redundant. The leader uses these segments to catch up followers that are behind.
    Retain(Retention),
    /// Deletes the old files that this server kept from before it rejoined the cluster with a new
    /// member id. The engine requests this once the rejoin is complete, that is, once this server
    /// has the role (voter or learner) that the server list gives it.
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
    /// Whether the engine must be woken as soon as the write is durable. This is true on a leader
    /// or a candidate. A follower only needs to send the packets in `then`, which happens without
    /// the engine.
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
    Verify { snapshot: SnapshotId, offset: u64 },
    WriteChunk { from: MemberId, chunk: Chunk, data: Bytes },
}

/// A job for the read worker, which reads files for lagging followers.
#[derive(Debug)]
pub(crate) enum ReadJob {
    /// Reads entries that are no longer in memory from the log's segment files, for a follower that
    /// is behind.
    Entries { wanted: WantedEntries, committed: Terms },
    /// Reads a part of a snapshot for the follower `to`. The file stays open until a `Close` job.
    Chunk { to: MemberId, chunk: Chunk, length: u64 },
    /// Closes a snapshot that no follower receives any more.
    Close(SnapshotId),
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
    /// Reports conditions that the engine cannot observe itself. The list replaces all conditions
    /// of the same kind that were reported earlier.
    Conditions(ConditionKind, Vec<Condition>),
}

#[derive(Debug)]
pub(crate) enum SnapshotReport {
    Captured(io::Result<CapturedSnapshot>),
    Written(io::Result<WrittenSnapshot>),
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
    /// Whether the writer ran low on memory while testing that the snapshot can be decoded, and
    /// therefore gave up the test.
    pub is_unchecked: bool,
}

#[derive(Debug)]
pub(crate) enum Receipt {
    /// The snapshot is still incomplete, or cannot be used. The engine has nothing to install, and
    /// only sends this result to the leader.
    Respond(ChunkResult),
    /// The whole snapshot is checked and durable.
    Complete(StoredSnapshot),
}

impl JobResult {
    /// Returns whether the engine must be woken at once to handle this result. Other results can
    /// wait for the engine's next turn. One case is left to the caller: while reads are waiting, it
    /// must treat every `Applied` result as urgent.
    pub(crate) fn is_urgent(&self, settings: &Settings) -> bool {
        match self {
            Self::Written { is_awaited, .. } => *is_awaited,
            Self::Measured(_) => false,
            // The state machine has reported its next deadline. Wake the engine only if that
            // deadline is near. The engine runs at least once per heartbeat interval, so it will
            // see a more distant deadline in time.
            Self::Applied(Applied { deadline, time, .. }) => deadline.is_some_and(|deadline| {
                deadline.time.since_epoch() < time.since_epoch() + settings.election_timeouts(2)
            }),
            _ => true,
        }
    }
}
