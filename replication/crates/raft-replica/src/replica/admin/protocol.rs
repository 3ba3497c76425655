//! A connection carries one [`Request`], and then [`ResponseLine`]s until the result. Each is one
//! line of JSON.

use std::io::{self, BufRead, ErrorKind, Write};
use std::time::Duration;

use raft_cluster::Pid;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::list::ServerList;
use crate::engine::ReconfigureUntil;

const MAX_LINE_BYTES: u64 = 16 << 20;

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
    ReconfigureFrom { base: ServerList, config: String, until: ReconfigureUntil },
    ServerList,
    Snapshot,
    Backup,
    BackupWithBase,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ResponseLine<T> {
    /// This many bytes of a backup follow the line.
    Data(u64),
    /// Asks for at most this many further bytes of the base. The client sends a line with their
    /// number, which is 0 at the end, and then the bytes.
    ReadBase(u64),
    Done(T),
    Failed(String),
}

impl Operation {
    /// Returns whether the operation ends within a few election timeouts, whatever the cluster
    /// does.
    pub(super) fn is_quick(&self) -> bool {
        matches!(self, Self::Status | Self::ClusterStatus | Self::Ready | Self::CanStop)
    }
}

pub(super) fn send(mut to: impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    to.write_all(&line)
}

pub(super) fn receive<T: DeserializeOwned>(from: impl BufRead) -> io::Result<T> {
    let mut line = Vec::new();
    if from.take(MAX_LINE_BYTES).read_until(b'\n', &mut line)? == 0 {
        return Err(io::Error::new(ErrorKind::UnexpectedEof, "the other side has closed it"));
    }
    Ok(serde_json::from_slice(&line)?)
}
