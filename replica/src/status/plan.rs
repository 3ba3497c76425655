//! The steps of a membership change.

use std::fmt;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use super::Waiting;

/// The steps that a membership change would take. [`Replica::plan`](crate::Replica::plan) returns it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Plan {
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// What the change would wait for after these steps, or `None` if they complete it.
    pub waiting: Option<Waiting>,
}

/// One step of a membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Step {
    /// Gives a server this url.
    SetUrl(Pid, String),
    /// Accepts this public key from a server.
    AddKey(Pid, String),
    /// Revokes this public key of a server for good.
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
