//! Events: changes that an operator may want to see.

use std::fmt;
use std::ops::RangeInclusive;

use raft_cluster::Pid;

use crate::status::list;

/// Something that happened to a replica. [`Replica::events`](crate::Replica::events) returns a channel
/// of events.
///
/// Each channel holds 1,024 events. If the application does not read it, later events are dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// This server follows another leader now, or leads itself. `None` means that it knows no leader.
    Leader(Option<Pid>),
    /// The cluster consists of these servers now. A new server is among them once it has the state and a vote.
    Members(Vec<Pid>),
    /// This server has written a snapshot that contains all entries up to this index.
    Snapshot(u64),
    /// This server was far behind, and has got a snapshot up to this index from the leader.
    SnapshotReceived(u64),
    /// A snapshot could not be written, sent or received. The server tries again. Meanwhile its log grows up to
    /// its limit.
    SnapshotFailed(String),
    /// The disk has failed to read entries for a follower that is behind. That follower gets a snapshot instead.
    HistoryUnreadable(String),
    /// The file of the latest snapshot is missing, damaged or unreadable. The server writes a new one. Check the disk.
    SnapshotDamaged(String),
    /// The disk has no room for further entries. The server continues once it has room again. Until then,
    /// it neither leads nor acknowledges commands.
    DiskFull(String),
    /// The log cannot be written for another reason that may pass, such as too many open files. The server keeps
    /// trying.
    WriteFailed(String),
    /// The data directory was damaged. The server has started as a new member with an empty log, and rejoins by
    /// itself. It keeps the old files until it is a voter again. Check the disk.
    Damaged(String),
    /// The server runs without its [admin socket](crate::admin), for this reason. `raftctl` cannot reach it until its
    /// next start.
    AdminSocketFailed(String),
    /// This server cannot connect to another one, since the transport rejects its url or key. Correct it with
    /// [`reconfigure`](crate::Replica::reconfigure).
    UnusableAddress {
        /// The other server.
        server: Pid,
        /// The error of the transport.
        cause: String,
    },
    /// The state machine of another server has responded differently than that of this one. So `apply` is not
    /// deterministic, or the two servers have different versions of it or different first states.
    ///
    /// Each process reports each other one once. If a quorum agrees, [`Status::diverged`](crate::Status::diverged)
    /// says which of them has diverged.
    Divergence {
        /// The other server.
        server: Pid,
        /// The response to at least one of these entries differs.
        entries: RangeInclusive<u64>,
    },
    /// A packet has shown a violation of Raft's safety, such as two leaders in one term. Answered commands may be lost.
    ///
    /// The server keeps running. It reports no further violation while its
    /// [problem](crate::Problem::SafetyViolation) lasts.
    SafetyViolation(String),
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader(Some(pid)) => write!(f, "server {pid} leads"),
            Self::Leader(None) => f.write_str("there is no leader"),
            Self::Members(pids) => write!(f, "the members are {}", list(pids)),
            Self::Snapshot(index) => write!(f, "a snapshot contains all entries up to {index}"),
            Self::SnapshotReceived(index) => {
                write!(f, "the leader has sent a snapshot with all entries up to {index}")
            }
            Self::SnapshotFailed(cause) => write!(f, "cannot write or read a snapshot: {cause}"),
            Self::HistoryUnreadable(cause) => {
                write!(f, "cannot read old entries, so a follower gets a snapshot: {cause}")
            }
            Self::SnapshotDamaged(cause) => {
                write!(f, "the snapshot is damaged, so the server writes a new one: {cause}")
            }
            Self::DiskFull(cause) => write!(f, "the disk is full: {cause}"),
            Self::WriteFailed(cause) => write!(f, "cannot write the log: {cause}"),
            Self::Damaged(cause) => write!(f, "{cause}; the server rejoins as a new member"),
            Self::AdminSocketFailed(cause) => {
                write!(f, "cannot open the socket for `raftctl`: {cause}")
            }
            Self::UnusableAddress { server, cause } => {
                write!(f, "cannot connect to server {server}: {cause}")
            }
            Self::SafetyViolation(what) => write!(f, "Raft's safety is violated: {what}"),
            Self::Divergence { server, entries } => {
                let first = entries.start();
                let last = entries.end();
                write!(
                    f,
                    "server {server} has responded differently than this server to at least one of the \
                     entries {first} to {last}: `apply` is not deterministic, or differs between the versions"
                )
            }
        }
    }
}
