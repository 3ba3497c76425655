//! The conditions that an operator may need to know about.

use std::fmt;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use super::ConditionKind;

/// Something about a server or its cluster that an operator may need to know, such as an
/// unreachable peer or a disk that is almost full.
///
/// [`Status::conditions`](crate::Status::conditions) lists the current ones. The
/// [events](crate::Event), the log, the metrics and `raftctl status` are all derived from that
/// list. `Display` writes the message.
///
/// ```no_run
/// use raft_replica::{ConditionKind, Severity};
///
/// # fn example<M: raft_replica::StateMachine>(replica: &raft_replica::Replica<M>) {
/// let status = replica.status();
/// for condition in &status.conditions {
///     if condition.severity >= Severity::Warning {
///         eprintln!("{}: {condition}", condition.kind);
///     }
/// }
/// let are_commands_refused = status.has(ConditionKind::NoSpace);
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Condition {
    /// The kind of the condition. Programs should match on this, because it is stable across
    /// releases.
    pub kind: ConditionKind,
    /// How it affects the server that reports it.
    pub severity: Severity,
    /// The servers that the condition is about, in order. The list is empty if it concerns only the
    /// server that reports it, or the cluster as a whole.
    pub servers: Vec<Pid>,
    /// The details, and what to do about them. The wording may change in any release.
    pub message: String,
}

/// How a [`Condition`] affects the server that reports it. A more severe one compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Severity {
    /// The condition is part of an ordinary operation, such as a membership change.
    Notice,
    /// The server still serves, but an operator should act.
    ///
    /// The cause of a warning often hits all servers together, so it does not fail
    /// [`ready`](crate::Replica::ready). Otherwise a load balancer would drop every server, and the
    /// operator could not roll out a fix.
    Warning,
    /// The server cannot serve, and is not [ready](crate::Replica::ready).
    Problem,
}

impl Condition {
    pub(crate) fn notice(kind: ConditionKind, message: impl Into<String>) -> Self {
        Self::new(kind, Severity::Notice, message.into())
    }

    pub(crate) fn warning(kind: ConditionKind, message: impl Into<String>) -> Self {
        Self::new(kind, Severity::Warning, message.into())
    }

    pub(crate) fn problem(kind: ConditionKind, message: impl Into<String>) -> Self {
        Self::new(kind, Severity::Problem, message.into())
    }

    fn new(kind: ConditionKind, severity: Severity, message: String) -> Self {
        Self { kind, severity, servers: Vec::new(), message }
    }

    pub(crate) fn about(self, servers: impl Into<Vec<Pid>>) -> Self {
        Self { servers: servers.into(), ..self }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Notice => "notice",
            Self::Warning => "warning",
            Self::Problem => "problem",
        })
    }
}
