//! Events: changes that an operator may want to see.

use std::fmt;

use raft_cluster::Pid;

use crate::position::LogPosition;
use crate::status::{Condition, list};

/// Something that happened to a replica. [`Replica::subscribe`](crate::Replica::subscribe) returns
/// a channel of events.
///
/// Each channel holds 1,024 events. If the application does not read it, later events are dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// The leader has changed to this server id, which may be the replica's own. `None` means that
    /// the replica knows of no leader.
    Leader(Option<Pid>),
    /// This server was the leader, and has told another voter to take over. A
    /// [`Leader`](Self::Leader) event follows if that succeeds.
    #[non_exhaustive]
    Handover {
        /// The successor.
        to: Pid,
        /// An explanation for people, such as "its log is full". The wording may change.
        reason: &'static str,
    },
    /// The voters of the cluster have changed to these servers. A new server is among them once it
    /// catches up and becomes a voter.
    Members(Vec<Pid>),
    /// This server wrote a snapshot that contains all entries up to this position.
    Snapshot(LogPosition),
    /// This server was far behind, and received a snapshot up to this position from the leader.
    SnapshotReceived(LogPosition),
    /// A [condition](crate::Status::conditions) began. The server checks five times per second, so
    /// a very brief condition may cause no event. The condition `stopped` closes the channel
    /// instead of causing an event.
    ConditionRaised(Condition),
    /// A condition ended. If only its details changed, the next event raises it again with the new
    /// details.
    ConditionCleared(Condition),
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Leader(Some(pid)) => write!(f, "server {pid} leads"),
            Self::Leader(None) => f.write_str("there is no leader"),
            Self::Handover { to, reason } => {
                write!(f, "this server hands the leadership to server {to}, because {reason}")
            }
            Self::Members(pids) => write!(f, "the members are {}", list(pids)),
            Self::Snapshot(position) => {
                write!(f, "a snapshot contains all entries up to {position}")
            }
            Self::SnapshotReceived(position) => {
                write!(f, "the leader has sent a snapshot with all entries up to {position}")
            }
            Self::ConditionRaised(condition) => condition.fmt(f),
            Self::ConditionCleared(condition) => {
                write!(f, "the {} `{}` has ended", condition.severity, condition.kind)?;
                if !condition.servers.is_empty() {
                    write!(f, " for {}", list(&condition.servers))?;
                }
                Ok(())
            }
        }
    }
}
