//! The types that describe a replica to its operator.

mod capability;
mod cluster;
mod condition;
mod kind;
mod plan;

use std::fmt;
use std::time::Duration;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

pub use self::capability::Capability;
pub use self::cluster::{CheckError, ClusterStatus, ServerReport, ServerStatus};
pub use self::condition::{Condition, Severity};
pub use self::kind::ConditionKind;
pub use self::plan::{Plan, ReconfigureError, Step};
use crate::position::LogPosition;

/// The state of a replica. [`Replica::status`](crate::Replica::status) returns it.
///
/// `Display` writes a line that says who leads, followed by the conditions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// The role of this server.
    pub role: Role,
    /// The server that leads, as far as this one knows.
    pub leader: Option<Pid>,
    /// The number of the current term. Each election begins a new one.
    pub term: u64,
    /// The position of the last committed entry that this server knows.
    pub committed: LogPosition,
    /// The position of the last applied entry.
    pub applied: LogPosition,
    /// The latest snapshot of this server contains all entries up to this position.
    pub snapshot: LogPosition,
    /// The [version of the cluster](crate::Entry::version), as far as this server knows. A program
    /// with a lower [`VERSION`](crate::StateMachine::VERSION) can no longer run in the cluster.
    pub cluster_version: u32,
    /// How many commands of this server are not committed yet.
    pub pending: usize,
    /// The approximate free space on the disk of the data directory in bytes, if its file system
    /// reports it.
    pub free_bytes: Option<u64>,
    /// The replication progress of the other members. Only a leader tracks it, so on other servers
    /// the list is empty.
    pub peers: Vec<PeerStatus>,
    /// The committed members, in the order of their pids.
    pub members: Vec<MemberStatus>,
    /// The servers that the cluster's configuration lists. During a membership change, they can
    /// differ from `members`.
    pub target: Vec<Pid>,
    /// Everything that an operator may need to know at present, with the most severe conditions
    /// first.
    pub conditions: Vec<Condition>,
}

/// The role of a server in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Role {
    /// Belongs to no cluster yet.
    Joining,
    /// Receives the log, but does not vote.
    Learner,
    /// Applies the entries that the leader commits.
    Follower,
    /// Campaigns for the leadership.
    Candidate,
    /// Orders the commands.
    Leader,
    /// No longer runs. All calls fail.
    Stopped,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The server.
    pub pid: Pid,
    /// Whether it votes, and so counts towards a majority. A new member is a learner until it
    /// catches up.
    pub voter: bool,
}

/// The leader's view of another server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The other server.
    pub pid: Pid,
    /// All entries up to this position are on the server's disk.
    pub durable: LogPosition,
    /// The time since the server last answered.
    pub since_last_contact: Duration,
    /// Whether the server needs a snapshot, because the log no longer contains the entries that it
    /// lacks.
    pub needs_snapshot: bool,
}

impl Status {
    /// Returns why this server cannot serve, or `None` if it can.
    pub fn problem(&self) -> Option<&Condition> {
        first_problem(&self.conditions)
    }

    /// Returns whether the server has a condition of this kind.
    pub fn has(&self, kind: ConditionKind) -> bool {
        self.conditions.iter().any(|condition| condition.kind == kind)
    }

    pub(crate) fn new(role: Role) -> Self {
        Self {
            role,
            leader: None,
            term: 0,
            committed: LogPosition::default(),
            applied: LogPosition::default(),
            snapshot: LogPosition::default(),
            cluster_version: 0,
            pending: 0,
            free_bytes: None,
            peers: Vec::new(),
            members: Vec::new(),
            target: Vec::new(),
            conditions: Vec::new(),
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = Vec::new();
        if self.problem().is_none() {
            let role = match (self.role, self.leader) {
                (Role::Leader, _) => "leads".to_owned(),
                (_, Some(leader)) => format!("follows server {leader}"),
                (_, None) => "has no leader".to_owned(),
            };
            let Self { term, committed, applied, .. } = self;
            parts.push(format!(
                "{role} in term {term}, {committed} entries committed, {applied} applied"
            ));
        }
        for condition in &self.conditions {
            let label = if condition.severity == Severity::Warning { "warning: " } else { "" };
            parts.push(format!("{label}{condition}"));
        }
        for peer in &self.peers {
            let seconds = peer.since_last_contact.as_secs();
            if seconds > 0 {
                parts.push(format!("server {} has not answered for {seconds} s", peer.pid));
            }
        }
        f.write_str(&parts.join("; "))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Joining => "joining",
            Self::Learner => "learner",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Stopped => "stopped",
        })
    }
}

pub(crate) fn first_problem(conditions: &[Condition]) -> Option<&Condition> {
    conditions.iter().find(|condition| condition.severity == Severity::Problem)
}

/// Names some servers in a message, for example as "servers 1, 2 and 3".
pub(crate) fn list(pids: &[Pid]) -> String {
    // The simulation formats every condition that it encounters, so this assertion catches any
    // caller that passes an empty list.
    debug_assert!(!pids.is_empty(), "a message must name at least one server");
    let numbers: Vec<String> = pids.iter().map(Pid::to_string).collect();
    match numbers.as_slice() {
        [] => "other servers".to_owned(),
        [only] => format!("server {only}"),
        [first @ .., last] => format!("servers {} and {last}", first.join(", ")),
    }
}
