//! The ids of clusters, members, sessions and entries.

use std::fmt;

use postcard::fixint;
use serde::{Deserialize, Serialize};

/// The random id of a cluster.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(crate) struct ClusterId(#[serde(with = "fixint::le")] pub u64);

/// The random id of a data directory. Votes, progress, quorums and sessions use only this id.
///
/// A server that may have forgotten something gets a new id. So it cannot break the promises of its former self.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct MemberId(#[serde(with = "fixint::le")] pub u64);

/// Identifies one process of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct SessionId {
    pub member: MemberId,
    /// A random number. A counter on the disk would repeat itself after a rollback of the disk.
    #[serde(with = "fixint::le")]
    pub nonce: u64,
}

/// The term and index of an entry. The greater id is more up to date (Ongaro's thesis, §3.6.1).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(crate) struct LogId {
    pub term: u64,
    pub index: u64,
}

/// Identifies the file of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotId {
    /// The last entry that the snapshot includes.
    pub last: LogId,
    /// The size of the file in bytes.
    pub size: u64,
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
