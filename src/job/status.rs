//! The control messages of a job.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::{Incarnation, Pid, list};
use crate::job::error::Failure;

/// A message between the relays of two servers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Control {
    Status(Status),
    /// The peer may send another message while its total is below this weight. Credits can overtake
    /// each other, so the highest one counts.
    Credit(u64),
}

/// The state of a server, as one peer needs to know it. A later status replaces an earlier one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Status {
    pub(super) manifest: Manifest,
    pub(super) view: View,
    /// The servers that the sender reads from.
    pub(super) sources: Vec<Pid>,
    pub(super) stage: Stage,
    /// The total weight of the messages that the sender has sent to this peer. A status can
    /// overtake messages, so this tells the peer whether it has them all.
    pub(super) sent: u64,
    /// The servers whose credit the sender waits for, if it may be part of a deadlock.
    pub(super) waits_for: Vec<Pid>,
    pub(super) outcome: Option<Outcome>,
}

/// What all servers of a job must agree on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// In the order of the configuration, since programs often divide their work by it.
    pub(super) servers: Vec<Pid>,
    pub(super) run_id: Option<String>,
}

impl Manifest {
    /// Describes the part of this manifest that differs from the other one.
    pub(super) fn difference_from(&self, other: &Self) -> String {
        if self.servers != other.servers {
            return format!("the servers [{}]", list(&self.servers));
        }
        match &self.run_id {
            Some(run_id) => format!("the run id {run_id:?}"),
            None => "no run id".to_owned(),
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
    /// Its view is final, so a peer that crashes or restarts fails the job. Its closure begins when
    /// all servers have come this far.
    Working,
    /// Its outbox is dropped and empty.
    Sent,
    /// Its closure has returned `Ok`.
    Returned,
    /// It has received all that anybody has sent to it, and no unread message has failed the job.
    Done,
}

pub(super) type Outcome = Result<(), Failure>;
