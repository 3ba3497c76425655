//! The steps and the errors of a membership change.

use std::fmt;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use super::Condition;
use crate::membership::VoterFieldError;

/// The steps that a membership change would take. [`Replica::plan`](crate::Replica::plan) returns
/// it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Plan {
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// Why the change would wait after these steps, or `None` if they complete it.
    pub waiting: Option<Condition>,
    /// The voters that the complete change would remove or demote, in the order of their pids, even
    /// if it would have to wait before those steps. This includes servers that are listed as
    /// voters, but are still joining or rejoining.
    pub dropped_voters: Vec<Pid>,
}

/// One step of a membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Step {
    /// Gives a server this url.
    SetUrl(Pid, String),
    /// Accepts this public key from a server.
    AddKey(Pid, String),
    /// Permanently revokes this public key of a server.
    RevokeKey(Pid, String),
    /// Adds a server as a learner.
    Add(Pid),
    /// Makes a learner a voter.
    Promote(Pid),
    /// Makes a voter a learner.
    Demote(Pid),
    /// Removes a member.
    Remove(Pid),
}

/// The error returned when a membership change fails, or does not complete in time.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReconfigureError {
    /// The change did not finish in time. It continues, unless there was no leader to begin it.
    /// [`Replica::status`](crate::Replica::status) shows why it is waiting.
    #[error(
        "the membership change has not completed in time; the status of the leader shows what it is waiting for"
    )]
    TimedOut,
    /// Another membership change, requested on any server, has replaced this one. Some steps of
    /// this change may have been carried out.
    #[error(
        "another membership change has replaced this one; check the members before you try again"
    )]
    Superseded,
    /// The cluster's server list is no longer the one that this change was based on. This applies
    /// to changes that edit the current list, such as those of `raftctl member`. Nothing was
    /// changed.
    #[error("another change of the members came first; check the members, and try again")]
    ListChanged,
    /// None of the members is in the new configuration. Keep at least one of them, and replace it
    /// later.
    #[error(
        "the new configuration has none of the members; keep one of them, and replace it later"
    )]
    NoMemberStays,
    /// The configuration gives all servers `"voter": false`. Nothing was changed.
    #[error(
        "the new configuration has no voter; remove `\"voter\": false` from the `info` of a server"
    )]
    NoVoters,
    /// The configuration does not say clearly whether a server is a voter. Nothing was changed.
    #[error(transparent)]
    VoterField(#[from] VoterFieldError),
    /// The configuration drops the key that this member uses, so it would be locked out. Nothing
    /// was changed.
    #[error(
        "the new configuration drops the key that server {0} uses; list both keys and restart it with the new one, \
         or remove the server first"
    )]
    KeyInUse(Pid),
    /// A key of this server was revoked, or belongs to another server. Nothing was changed.
    #[error("a key of server {0} was revoked, or belongs to another server; generate a new one")]
    KeyReused(Pid),
    /// The configuration specifies a different cluster name, or switches keys on or off. Nothing
    /// was changed.
    #[error(
        "the new configuration has another cluster name, or switches keys on or off; check the file"
    )]
    OtherCluster,
    /// This server stopped, for example because the change removed it.
    #[error("the server has stopped")]
    Stopped,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SetUrl(pid, url) => write!(f, "move server {pid} to {url}"),
            Self::AddKey(pid, key) => write!(f, "accept the key {key} of server {pid}"),
            Self::RevokeKey(pid, key) => write!(f, "revoke the key {key} of server {pid}"),
            Self::Add(pid) => write!(f, "add server {pid} as a learner"),
            Self::Promote(pid) => write!(f, "promote server {pid} to a voter"),
            Self::Demote(pid) => write!(f, "demote server {pid} to a learner"),
            Self::Remove(pid) => write!(f, "remove server {pid}"),
        }
    }
}
