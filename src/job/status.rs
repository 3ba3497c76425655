//! The one control message of a job.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};

use crate::id::{Incarnation, Pid, list};
use crate::job::error::Failure;

/// Everything that a server has to tell one peer. A later status replaces an earlier one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Status {
    pub(super) plan: Plan,
    pub(super) view: View,
    /// The servers that the sender reads from.
    pub(super) sources: Vec<Pid>,
    pub(super) stage: Stage,
    /// The total weight of the messages that the sender has sent to this peer. A status can
    /// overtake messages, so this tells the peer whether it has them all.
    pub(super) sent: u64,
    /// The peer may send another message while its own total is below this weight.
    pub(super) credit: u64,
    pub(super) outcome: Option<Outcome>,
}

/// What all servers of a job must agree on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Plan {
    /// In the order of the configuration, since programs often divide their work by it.
    pub(super) servers: Vec<Pid>,
    pub(super) run_id: Option<String>,
}

impl Display for Plan {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "the servers [{}]", list(&self.servers))?;
        match &self.run_id {
            Some(run_id) => write!(f, " and the run id {run_id:?}"),
            None => Ok(()),
        }
    }
}

/// The latest process that a server has heard of each pid, including its own. A process takes part
/// in only one run, so a complete view identifies that run.
pub(super) type View = BTreeMap<Pid, Incarnation>;

/// How far a server has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Stage {
    /// It waits until all servers have the same view.
    Meeting,
    /// Its closure has begun.
    Working,
    /// Its outbox is dropped and empty.
    Sent,
    /// Its closure has returned `Ok`, and has read all that anybody has sent to it.
    Done,
}

pub(super) type Outcome = Result<(), Failure>;
