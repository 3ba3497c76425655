//! The record that describes a backup.

use std::sync::Arc;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use crate::id::{LogId, MemberId};
use crate::membership::Membership;
use crate::program::ProgramHash;
use crate::timestamp::Timestamp;

/// Describes a backup: the server that it comes from, its snapshot, and the state of the cluster
/// after its last entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub pid: Option<Pid>,
    pub member: MemberId,
    pub snapshot: Option<LogId>,
    pub last: LogId,
    pub time: Timestamp,
    pub membership: Arc<Membership>,
    pub version: u32,
    pub corruption: Option<String>,
    /// The executable that has applied all commands after the snapshot, if one is known to have.
    pub program: Option<ProgramHash>,
}
