//! What the engine asks the other threads to do, and what they report.

use std::io;

use bytes::Bytes;
use raft_cluster::Pid;

use crate::checksum::Checksums;
use crate::engine::packet::Packet;
use crate::engine::transfers::ChunkRequest;
use crate::entry::{HardState, LogEntry, Position};
use crate::machine::Snapshot;
use crate::snapshot::SnapshotHeader;

/// A job for the log, in order.
#[derive(Debug)]
pub(crate) enum LogJob {
    /// Writes to the log. Several of these can share one `fdatasync`.
    Write(LogWrite),
    /// Begins an empty log after a snapshot from the leader.
    Install(SnapshotHeader),
    /// Deletes the entries that a snapshot of this server has.
    Compact(Position),
    /// All lost entries are back.
    EndLoss,
}

#[derive(Debug)]
pub(crate) struct LogWrite {
    pub number: u64,
    /// The new state, if it has changed.
    pub state: Option<HardState>,
    pub entries: Vec<LogEntry>,
    /// Packets to send when the write has ended.
    pub then: Vec<(Pid, Packet)>,
    /// The engine itself waits for the write, and not only the receivers of the packets.
    pub is_awaited: bool,
}

/// A job for the state machine, in order.
#[derive(Debug)]
pub(crate) enum ApplyJob {
    Apply(Vec<LogEntry>),
    Capture,
    /// Restores the state of an installed snapshot.
    Restore(Position),
}

/// A job for the snapshot files, in order.
#[derive(Debug)]
pub(crate) enum SnapshotJob {
    Create(SnapshotHeader, Snapshot),
    Read(ChunkRequest),
    /// Begins to receive a snapshot, or continues after an interruption.
    Receive {
        from: Pid,
        snapshot: Position,
        size: u64,
        /// The index of the latest snapshot, as far as the engine knows.
        known: u64,
    },
    /// Adds a chunk to an arriving snapshot.
    Add {
        from: Pid,
        snapshot: Position,
        offset: u64,
        data: Bytes,
    },
}

/// What a thread has done.
#[derive(Debug)]
pub(crate) enum Done {
    /// All writes up to this number have ended.
    Written {
        number: u64,
        is_awaited: bool,
    },
    Installed(SnapshotHeader),
    /// All entries up to this index are applied, and the responses to the commands of this process up
    /// to `answered` have arrived.
    Applied {
        index: u64,
        answered: u64,
        checksums: Checksums,
    },
    Captured(SnapshotHeader, Snapshot),
    /// This server has a new snapshot of its own.
    Created {
        snapshot: Position,
        size: u64,
    },
    /// The snapshot could not be written.
    NotCreated(io::Error),
    /// A chunk, or `None` if it cannot be read.
    Read(ChunkRequest, Option<Bytes>),
    /// An arriving snapshot has this many bytes.
    Received {
        from: Pid,
        snapshot: Position,
        offset: u64,
    },
    /// An arriving snapshot is damaged.
    Rejected {
        from: Pid,
        snapshot: Position,
    },
    /// An arriving snapshot is complete and checked.
    Completed {
        from: Pid,
        size: u64,
        header: SnapshotHeader,
    },
}

impl Done {
    /// Returns whether the engine has to react now. Other reports wait until it wakes up anyway.
    pub(crate) fn is_urgent(&self) -> bool {
        match self {
            Self::Written { is_awaited, .. } => *is_awaited,
            Self::Applied { .. } => false,
            _ => true,
        }
    }
}
