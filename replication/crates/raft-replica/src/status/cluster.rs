//! The state of all servers of a cluster.

use std::time::Duration;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use super::{Capability, Condition, Role, Status, first_problem, list};
use crate::position::LogPosition;

/// The state of all servers. [`Replica::cluster_status`](crate::Replica::cluster_status) returns
/// it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The server that asked the others.
    pub pid: Pid,
    /// The status of that server.
    pub local: Status,
    /// The members and the servers that are listed but have not joined yet, in the order of their
    /// pids.
    pub servers: Vec<ServerStatus>,
    /// How many more servers may fail, or `None` if no majority is known to be
    /// [healthy](ServerStatus::healthy).
    ///
    /// This applies the rules of [`can_stop`](crate::Replica::can_stop) to the worst combination of
    /// failures. For example, three healthy voters tolerate no failure if one of them relays the
    /// packets between the other two.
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
    /// Whether it votes, and so counts towards a majority.
    pub voter: bool,
    /// How far the server got with the last entry that was committed before the call. `None` means
    /// that it did not answer or did not write that entry, or that no leader answered whose term a
    /// majority confirmed.
    pub capability: Option<Capability>,
    /// Whether it can [serve](Capability::Serve).
    pub healthy: bool,
    /// The [`VERSION`](crate::StateMachine::VERSION) of its program. If the server did not answer,
    /// this is the last version that the log records for it.
    pub version: Option<u32>,
    /// The number of committed entries that it still needs to apply, if it answered.
    pub lag: Option<u64>,
    /// The time since any answering server last received a packet from it, or `None` if none of
    /// them has received one since it started.
    pub since_last_contact: Option<Duration>,
    /// Its answer to this call. Answers to earlier calls are never reused.
    pub report: Option<ServerReport>,
}

/// A server's own description of its state.
// Servers send this struct to each other with its field names. A new field therefore needs
// `#[serde(default)]`, but no new protocol version.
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
    /// The check could not be completed, because no leader that is supported by a majority answered
    /// in time.
    #[error(
        "no leader that a majority supports has answered in time; check that enough servers are running"
    )]
    Unconfirmed,
    /// This server is still catching up with the leader.
    #[error("this server has not caught up with the leader")]
    Behind,
    /// This server does not have the role that the cluster's configuration gives it yet. It is
    /// waiting to be promoted, demoted or removed.
    #[error("this server is waiting to be promoted, demoted or removed")]
    OtherRole,
    /// The cluster would lose its majority without this server, because these other voters are not
    /// healthy.
    #[error("a majority needs this server; down or behind: {}", list(.0))]
    Unhealthy(Vec<Pid>),
    /// The other voters need this server to relay their packets, because the direct links between
    /// them are down or drop large packets.
    #[error(
        "the other voters reach each other only through this server; repair the network between them"
    )]
    OnlyRelay,
    /// Commands would fail without this server, since the disks of these voters are almost full, or
    /// their logs are full.
    #[error(
        "commands would fail without this server, since the disk or the log is full on {}; free some space there, or \
         begin a rolling restart there",
        list(.0)
    )]
    LowOnSpace(Vec<Pid>),
    /// A membership change is under way, and its next step may need this server.
    #[error("a membership change is under way; try again when it is complete")]
    MembershipChange,
    /// The cluster has fewer than three voters, so it has no majority unless all of them are
    /// running.
    #[error("a majority needs this server, since there are fewer than three voters")]
    TooFewVoters,
}
