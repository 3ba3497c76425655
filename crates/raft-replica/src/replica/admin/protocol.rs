//! A connection carries one [`Request`], and then [`ResponseLine`]s until the result. Each is one line of JSON.

use std::io::{self, Write};
use std::time::Duration;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use super::list::ServerList;
use crate::engine::Until;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub operation: Operation,
    /// How long the server waits for the cluster.
    pub timeout: Duration,
}

/// A configuration travels as the text of its file, so the server itself validates it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Operation {
    Status,
    ClusterStatus,
    Ready,
    CanStop,
    TransferLeadership(Pid),
    Plan(String),
    Reconfigure(String),
    ReconfigureFrom { base: ServerList, config: String, until: Until },
    ServerList,
    Snapshot,
    Backup,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ResponseLine<T> {
    /// This many bytes of a backup follow the line.
    Data(u64),
    Done(T),
    Failed(String),
}

impl Operation {
    /// Returns whether the operation ends within a few election timeouts, whatever the cluster does.
    pub(super) fn is_quick(&self) -> bool {
        matches!(self, Self::Status | Self::ClusterStatus | Self::Ready | Self::CanStop)
    }
}

pub(super) fn send(mut to: impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    to.write_all(&line)
}
