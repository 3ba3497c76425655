//! The record that describes a backup.

use std::sync::Arc;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use crate::id::{Index, LogId, MachineKind, MemberId};
use crate::membership::Membership;
use crate::timestamp::Timestamp;

/// Describes a backup: the server that it comes from, its snapshot, and the state of the cluster after its last entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub pid: Option<Pid>,
    pub member: MemberId,
    pub machine: MachineKind,
    pub snapshot: Option<LogId>,
    /// The last log index that the snapshot includes, or 0 if there is no snapshot. This is greater than the index in
    /// `snapshot` if a checkpoint was taken in the middle of a batch.
    pub snapshot_index: Index,
    /// The size of the database file, if the snapshot is a checkpoint. Otherwise 0.
    pub database_bytes: u64,
    pub last: LogId,
    pub time: Timestamp,
    pub membership: Arc<Membership>,
    pub version: u32,
    pub corruption: Option<String>,
}
