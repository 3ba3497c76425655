//! The state of all servers of a cluster.

use std::time::Duration;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use super::{Capability, Condition, Role, Status, first_problem, list};
use crate::position::LogPosition;

/// The state of all servers. [`Replica::cluster_status`](crate::Replica::cluster_status) returns it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The server that asked the others.
    pub pid: Pid,
    /// The status of that server.
    pub local: Status,
    /// The members and the servers that shall join, in the order of their pids.
    pub servers: Vec<ServerStatus>,
    /// How many more servers may fail, or `None` if no majority is known to be [healthy](ServerStatus::healthy).
    ///
    /// This applies the rules of [`can_stop`](crate::Replica::can_stop) to the worst combination of failures. For
    /// example, three healthy voters tolerate none if one of them relays the packets between the other two.
    pub failure_tolerance: Option<usize>,
}

/// One server in a [`ClusterStatus`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServerStatus {
    /// The server.
    pub pid: Pid,
    /// Its url in the cluster's log. If the asking server has no log yet, this is the url in the
    /// configuration.
    pub url: String,
    /// Whether it is a member, as a voter or as a learner.
    pub member: bool,
    /// Whether it counts for a majority.
    pub voter: bool,
    /// How far the server got with the last entry that was committed before the call. `None` means that it did not
    /// answer or did not write that entry, or that no leader with a majority answered.
    pub capability: Option<Capability>,
    /// Whether it can [serve](Capability::Serve).
    pub healthy: bool,
    /// The [`VERSION`](crate::StateMachine::VERSION) of its program. Without a report, it is the last one in the log.
    pub version: Option<u32>,
    /// The number of committed entries that it still needs to apply, if it answered.
    pub lag: Option<u64>,
    /// The time since any answering server last received a packet from it, or `None` if none of them has received one
    /// since it started.
    pub since_last_contact: Option<Duration>,
    /// Its answer to this call. Answers to earlier calls are never reused.
    pub report: Option<ServerReport>,
}

/// A server's own description of its state.
// Servers exchange this with the names of its fields, so a new field needs `#[serde(default)]`, but no new protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServerReport {
    /// Its role.
    pub role: Role,
    /// Its current term.
    pub term: u64,
    /// The position of the last committed entry that it knows.
    pub committed: LogPosition,
    /// The position of the last entry on its disk.
    pub durable: LogPosition,
    /// The position of its last applied entry.
    pub applied: LogPosition,
    /// Its conditions, with the most severe ones first.
    pub conditions: Vec<Condition>,
}

impl ServerReport {
    /// Returns why the server cannot serve, or `None` if it can.
    pub fn problem(&self) -> Option<&Condition> {
        first_problem(&self.conditions)
    }
}

/// Why a server is not [ready](crate::Replica::ready), or [cannot stop](crate::Replica::can_stop).
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CheckError {
    /// This server cannot serve, for this reason.
    #[error("{0}")]
    Problem(Condition),
    /// No leader with a majority answered in time.
    #[error("no leader with a majority has answered in time")]
    Unconfirmed,
    /// This server is still catching up with the leader.
    #[error("this server has not caught up with the leader")]
    Behind,
    /// This server waits for its promotion, demotion or removal.
    #[error("this server waits for its promotion, demotion or removal")]
    OtherRole,
    /// A majority needs this server, since these voters are not healthy.
    #[error("a majority needs this server; down or behind: {}", list(.0))]
    Unhealthy(Vec<Pid>),
    /// A majority needs this server as a relay, because links between the other voters are down or drop large packets.
    #[error(
        "the other voters reach each other only through this server; repair the network between them"
    )]
    OnlyRelay,
    /// Commands would fail without this server, since the disks of these voters are almost full, or their logs are
    /// full.
    #[error("commands would fail without this server, since the disk or the log is full on {}; begin there", list(.0))]
    LowOnSpace(Vec<Pid>),
    /// A membership change is under way, and its next step may need this server.
    #[error("a membership change is under way; try again when it is complete")]
    MembershipChange,
    /// A majority needs all voters, since there are fewer than three.
    #[error("a majority needs this server, since there are fewer than three voters")]
    TooFewVoters,
}
