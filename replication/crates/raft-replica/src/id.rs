//! The ids of clusters, members, sessions and entries.

use std::fmt;
use std::ops::{Add, Sub};

use postcard::fixint;
use serde::{Deserialize, Serialize};

use crate::position::LogPosition;

/// The random id of a cluster.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(crate) struct ClusterId(#[serde(with = "fixint::le")] pub u64);

/// The random id of a data directory. Votes, progress, quorums and sessions use only this id.
///
/// A server that may have lost data gets a new id, so that it cannot contradict a vote or an
/// acknowledgement that it gave under the old one.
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

/// The number of an election, and of the time until the next one (Ongaro's thesis, §3.3). The first
/// term is 1.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Term(pub u64);

/// A position in the log. The first index is 1.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Index(pub u64);

/// The term and index of an entry. The greater id is more up to date (Ongaro's thesis, §3.6.1).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(crate) struct LogId {
    pub term: Term,
    pub index: Index,
}

/// Identifies the file of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotId {
    /// The last entry that the snapshot includes.
    pub last: LogId,
    /// The size of the file in bytes.
    pub size: u64,
}

impl Term {
    /// The term before the first election.
    pub(crate) const ZERO: Self = Self(0);

    pub(crate) fn next(self) -> Self {
        self + 1
    }
}

impl Add<u64> for Term {
    type Output = Self;

    fn add(self, count: u64) -> Self {
        Self(self.0 + count)
    }
}

impl Index {
    /// The end of an empty log.
    pub(crate) const ZERO: Self = Self(0);

    pub(crate) fn next(self) -> Self {
        self + 1
    }

    /// Returns this index as the public API shows it.
    pub(crate) fn position(self) -> LogPosition {
        LogPosition(self.0)
    }

    pub(crate) fn checked_add(self, count: u64) -> Option<Self> {
        self.0.checked_add(count).map(Self)
    }

    pub(crate) fn checked_sub(self, count: u64) -> Option<Self> {
        self.0.checked_sub(count).map(Self)
    }

    pub(crate) fn saturating_sub(self, count: u64) -> Self {
        Self(self.0.saturating_sub(count))
    }
}

impl From<LogPosition> for Index {
    fn from(position: LogPosition) -> Self {
        Self(position.0)
    }
}

impl Add<u64> for Index {
    type Output = Self;

    fn add(self, count: u64) -> Self {
        Self(self.0 + count)
    }
}

impl Sub<u64> for Index {
    type Output = Self;

    fn sub(self, count: u64) -> Self {
        Self(self.0 - count)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Prints only the number, so that traces stay short.
impl fmt::Debug for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Prints only the number, so that traces stay short.
impl fmt::Debug for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
