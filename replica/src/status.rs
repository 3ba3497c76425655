//! The state of a replica, for people.

mod capability;
mod cluster;
mod fault;
mod plan;
mod warning;

use std::fmt;
use std::time::Duration;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

pub use self::capability::Capability;
pub use self::cluster::{CheckError, ClusterStatus, ServerReport, ServerStatus};
pub use self::fault::{Fault, PeerFault};
pub use self::plan::{Plan, ReconfigureError, Step};
pub use self::warning::Warning;

/// The state of a replica. [`Replica::status`](crate::Replica::status) returns it.
///
/// `Display` writes a line that says who leads, or why the cluster makes no progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// What this server does in the cluster.
    pub role: Role,
    /// The server that leads, as far as this one knows.
    pub leader: Option<Pid>,
    /// The number of the current term. Each election begins a new one.
    pub term: u64,
    /// The index of the last committed entry that this server knows.
    pub committed: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The latest snapshot of this server contains all entries up to this index.
    pub snapshot: u64,
    /// How many commands of this server are not committed yet.
    pub pending: usize,
    /// About how many bytes are free on the disk of the data directory, if its file system tells that.
    pub free_bytes: Option<u64>,
    /// The other servers. Only a leader knows them; on other servers, the list is empty.
    pub peers: Vec<PeerStatus>,
    /// The committed members, in the order of their pids.
    pub members: Vec<MemberStatus>,
    /// The servers that the cluster shall consist of.
    pub target: Vec<Pid>,
    /// What the next step of a membership change waits for, or `None` if no change is under way.
    pub waiting: Option<Waiting>,
    /// The servers that this process's configuration describes differently than the cluster's log: with another url,
    /// with other keys, or not at all.
    pub config_mismatches: Vec<Pid>,
    /// The servers that the cluster has marked as [diverged](Problem::Diverged).
    pub diverged: Vec<Pid>,
    /// Why this server cannot serve.
    pub problem: Option<Problem>,
    /// The conditions that need attention, although this server may still serve.
    pub warnings: Vec<Warning>,
    /// Why this server cannot talk to others.
    pub faults: Vec<Fault>,
}

/// What a server does in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Role {
    /// Belongs to no cluster yet.
    Joining,
    /// Receives the log, and has no vote.
    Learner,
    /// Applies what the leader has committed.
    Follower,
    /// Campaigns for the leadership.
    Candidate,
    /// Orders the commands.
    Leader,
    /// Has stopped. All calls fail.
    Stopped,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The server.
    pub pid: Pid,
    /// Whether it counts for a majority. A new member is a learner until it has caught up.
    pub voter: bool,
}

/// What the next step of a membership change waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Waiting {
    /// These servers must start, and ask to join.
    ToJoin(Vec<Pid>),
    /// These learners must write and apply a recent entry of the leader.
    ToCatchUp(Vec<Pid>),
    /// The leader must make these voters permanent learners. If this lasts, its own status says why.
    ForDemotion(Vec<Pid>),
    /// The leader must remove these servers. If this lasts, its own status says why.
    ToLeave(Vec<Pid>),
    /// The step would leave no working majority, since these servers do not write the leader's entries.
    ForQuorum(Vec<Pid>),
    /// The step would replace a working voter, but these servers have not applied a recent entry of the leader, or
    /// have diverged. Without them, the next voters would be no working majority.
    ToApply(Vec<Pid>),
}

/// What a leader knows of another server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The other server.
    pub pid: Pid,
    /// The server has all entries up to this index on its disk.
    pub durable: u64,
    /// How long the server has not answered.
    pub since_last_contact: Duration,
    /// The server gets a snapshot, since the log no longer has the entries that it needs.
    pub needs_snapshot: bool,
}

/// Why a server cannot serve. A server with a problem is neither healthy nor [ready](crate::Replica::ready).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Problem {
    /// This server has no cluster yet, and these servers have not answered. Either they do not run, or their
    /// cluster has not been asked to add this server.
    Missing(Vec<Pid>),
    /// These servers have another list of servers in their configuration.
    OtherConfiguration(Vec<Pid>),
    /// This server waits until the leader adds it to the cluster.
    Joining,
    /// The cluster does not list this server. Add it with [`reconfigure`](crate::Replica::reconfigure).
    NotListed,
    /// The cluster refuses this server, since its program is too old.
    TooOld {
        /// The version of the cluster.
        cluster: u32,
        /// The [`VERSION`](crate::StateMachine::VERSION) of this program.
        program: u32,
    },
    /// This server cannot join, since the cluster has no leader. The other voters must be a majority without it.
    NoLeaderToJoin,
    /// No listed server has a cluster, and some must not bootstrap one. They are
    /// [join-only](crate::Builder::join_only), or their data directories were damaged.
    NoClusterToJoin,
    /// These servers belong to another cluster.
    ForeignCluster(Vec<Pid>),
    /// There is no leader, and this server does not reach these servers, not even through others. Without
    /// them there is no majority.
    Unreachable(Vec<Pid>),
    /// There is no leader, and this server does not know the keys of these voters. They may have rotated their keys
    /// while this server was away. Restart it with the current configuration.
    UnknownKeys(Vec<Pid>),
    /// There is no leader although a majority is connected. An election is under way, or other servers have a
    /// problem.
    NoLeader,
    /// These voters run without their data, and the others are no majority. Unless their data directories return, the
    /// cluster needs a [restore](crate::backup).
    MajorityLost(Vec<Pid>),
    /// This server leads, and these servers do not write its entries. Without them there is no majority.
    NoMajority(Vec<Pid>),
    /// This leader sends no new commits. Its own status says why: it may first send a snapshot.
    LeaderStalled(Pid),
    /// The cluster was restored from a backup, and these servers are no voters yet. Commands, deadlines and
    /// linearizable reads wait until a majority of the listed voters are voters.
    AwaitingVoters(Vec<Pid>),
    /// The cluster was restored from a backup, and admits no server, since these listed ones have the data of another
    /// cluster. If that cluster is the right one, wipe this server. Otherwise stop or wipe these servers.
    RestoreBlocked(Vec<Pid>),
    /// The disk of this server is very slow, or hangs.
    DiskStalled,
    /// The log cannot be written for this reason, such as a full disk. The server keeps trying.
    WriteFailed(String),
    /// The state machine loads a snapshot, with [`State::restore`](crate::State::restore).
    LoadingSnapshot,
    /// The state machine applies no entries: one of its methods, or a closure that reads it, does not return.
    StateMachineStalled,
    /// Commands wait for a slow snapshot, mostly because the log is full. A failed one is a
    /// [warning](Warning::SnapshotFailed) instead, and so is a [full log](Warning::LogFull) that lasts.
    SnapshotOverdue,
    /// The latest snapshot is damaged for this reason, so the server could not start again with its data. It writes a
    /// new one.
    SnapshotDamaged(String),
    /// A quorum of the voters has responded differently than this server, so `apply` is not deterministic.
    ///
    /// Until its process ends, the server fails new commands and linearizable reads, and hands over its leadership. It
    /// still votes, and keeps its data.
    Diverged,
    /// A packet has shown a violation of Raft's safety in the last ten seconds. Answered commands may be lost. The usual
    /// cause is an old or copied data directory. The server still takes part in the cluster, and accepts commands.
    SafetyViolation(String),
    /// The server has stopped for this reason.
    Stopped(String),
    /// This follower drops the leader's entries, since its log has used up its reserve. It continues after a snapshot.
    /// The [warnings](Status::warnings) say why the snapshot is missing.
    LogExhausted,
}

impl Status {
    pub(crate) fn new(role: Role) -> Self {
        Self {
            role,
            leader: None,
            term: 0,
            committed: 0,
            applied: 0,
            snapshot: 0,
            pending: 0,
            free_bytes: None,
            peers: Vec::new(),
            members: Vec::new(),
            target: Vec::new(),
            waiting: None,
            config_mismatches: Vec::new(),
            diverged: Vec::new(),
            problem: None,
            warnings: Vec::new(),
            faults: Vec::new(),
        }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.problem, self.role, self.leader) {
            (Some(problem), ..) => problem.fmt(f)?,
            (None, Role::Leader, _) => write!(f, "leads in term {}", self.term)?,
            (None, _, Some(leader)) => write!(f, "follows server {leader} in term {}", self.term)?,
            (None, _, None) => write!(f, "has no leader in term {}", self.term)?,
        }
        if self.problem.is_none() {
            write!(f, ", {} entries committed, {} applied", self.committed, self.applied)?;
        }
        for warning in &self.warnings {
            write!(f, "; warning: {warning}")?;
        }
        if let Some(waiting) = &self.waiting {
            write!(f, "; the membership change {waiting}")?;
        }
        if !self.config_mismatches.is_empty() {
            let servers = list(&self.config_mismatches);
            write!(
                f,
                "; the process started with a configuration that differs from the cluster's for {servers}"
            )?;
        }
        for peer in self.peers.iter().filter(|peer| peer.since_last_contact.as_secs() > 0) {
            let seconds = peer.since_last_contact.as_secs();
            write!(f, "; server {} has not answered for {seconds} s", peer.pid)?;
        }
        if !self.diverged.is_empty() {
            let servers = list(&self.diverged);
            write!(
                f,
                "; `apply` is not deterministic: the majority has responded differently than {servers}"
            )?;
        }
        for fault in &self.faults {
            write!(f, "; {fault}")?;
        }
        Ok(())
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

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ToJoin(pids) => write!(f, "waits for {} to start and join", list(pids)),
            Self::ToCatchUp(pids) => write!(f, "waits for {} to catch up", list(pids)),
            Self::ForDemotion(pids) => write!(f, "waits for the demotion of {}", list(pids)),
            Self::ToLeave(pids) => write!(f, "waits for the removal of {}", list(pids)),
            Self::ForQuorum(pids) => write!(f, "needs {} to keep a majority", list(pids)),
            Self::ToApply(pids) => {
                write!(
                    f,
                    "keeps the working voters until the state machine has caught up on {}",
                    list(pids)
                )
            }
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing(pids) => {
                write!(f, "no answer from {}; a new cluster needs all listed servers, and a running one answers only \
                     after it has added this server", list(pids))
            }
            Self::OtherConfiguration(pids) => {
                write!(f, "the configuration lists other servers than that of {}", list(pids))
            }
            Self::Joining => f.write_str("waits until the leader adds this server to the cluster"),
            Self::NotListed => f.write_str("the cluster does not list this server; add it with `reconfigure`"),
            Self::TooOld { cluster, program } => write!(
                f,
                "cannot join: the cluster has reached version {cluster}, but this program has version {program}; \
                 start a program of version {cluster} or later"
            ),
            Self::NoLeaderToJoin => f.write_str(
                "cannot join: the cluster has no leader; a majority of its voters must run with their data",
            ),
            Self::NoClusterToJoin => f.write_str(
                "cannot join: no listed server has a cluster, and join-only or damaged servers bootstrap none",
            ),
            Self::ForeignCluster(pids) => {
                write!(f, "the data directory belongs to another cluster than that of {}", list(pids))
            }
            Self::Unreachable(pids) => {
                write!(f, "no leader: this server has no connection with {}; check them, the network, and that the configuration lists all members", list(pids))
            }
            Self::UnknownKeys(pids) => {
                write!(f, "no leader: this server does not know the keys of {}; if they have rotated their keys, \
                     restart this server with the current configuration", list(pids))
            }
            Self::NoLeader => f.write_str(
                "no leader, although a majority is connected; if this lasts, see the status of the others",
            ),
            Self::MajorityLost(pids) => {
                write!(f, "no leader: the majority is lost without the data of {}; restore a backup", list(pids))
            }
            Self::NoMajority(pids) => {
                write!(f, "no majority: this server leads, and waits for the disks of {}", list(pids))
            }
            Self::LeaderStalled(pid) => {
                write!(f, "waits for entries or a snapshot from server {pid}; if this lasts, see its status")
            }
            Self::AwaitingVoters(pids) => {
                write!(f, "restored from a backup: commands wait, as do reads, until a majority of the listed voters have joined; \
                     start {} with an empty data directory", list(pids))
            }
            Self::RestoreBlocked(pids) => {
                write!(f, "restored from a backup, but another cluster has data on {}; to keep that cluster, wipe this \
                     server; to continue the restore, stop or wipe {0}", list(pids))
            }
            Self::DiskStalled => f.write_str("the disk is very slow, or hangs; check it"),
            Self::WriteFailed(cause) => write!(f, "cannot write the log, and keeps trying: {cause}"),
            Self::LoadingSnapshot => f.write_str("the state machine loads a snapshot"),
            Self::StateMachineStalled => f.write_str(
                "the state machine is blocked: `apply`, `snapshot` or a read closure does not return",
            ),
            Self::SafetyViolation(what) => {
                write!(f, "Raft's safety is violated: {what}; look for an old or copied data directory")
            }
            Self::SnapshotOverdue => f.write_str(
                "commands wait until a snapshot is written; if this lasts, the disk or the state machine is too slow",
            ),
            Self::SnapshotDamaged(cause) => {
                write!(f, "the snapshot is damaged; do not restart the server until it has written a new one: {cause}")
            }
            Self::Diverged => f.write_str(
                "this server has diverged, and fails commands and reads; make `apply` deterministic, and start the \
                 server with an empty data directory",
            ),
            Self::Stopped(reason) => write!(f, "stopped: {reason}"),
            Self::LogExhausted => f.write_str(
                "the log has no reserve left, so this server drops new entries until a snapshot succeeds",
            ),
        }
    }
}

/// Formats pids for a message.
pub(crate) fn list(pids: &[Pid]) -> String {
    let pids: Vec<String> = pids.iter().map(|pid| format!("server {pid}")).collect();
    pids.join(", ")
}
