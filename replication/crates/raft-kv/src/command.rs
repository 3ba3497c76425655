//! The commands of the log. The names of all variants and fields are part of the format on disk.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::keyspace::{Timestamp, Version};
use crate::reply::{MAX_REPLY_BYTES, Reply};

/// A command with a limit for its cost: the bytes of stored values that it returns or copies.
///
/// A short command can cause a high cost, which each server pays in `apply`. The cost depends on
/// the state, so the proposer cannot know it. It first proposes the command as a small one, which
/// has no effect if it exceeds the limit. The proposer then reserves memory and proposes it again
/// as a large one. This way, only a few large commands are in flight at a time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Proposal {
    Small(Command),
    Large(Command),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    Single(Operation),
    /// Executes all operations, unless a watched key changed.
    Transaction {
        watched: Vec<(Bytes, Version)>,
        operations: Vec<Operation>,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Operation {
    /// Needs no state, like `PING`.
    Constant(Reply),
    Query(Query),
    /// Changes nothing, but needs the time of an entry.
    Ttl(Bytes, Unit),
    /// Returns the time of its entry.
    Time,
    Set(Set),
    SetAll(Vec<(Bytes, Bytes)>),
    SetAllIfAbsent(Vec<(Bytes, Bytes)>),
    Increment(Bytes, i64),
    IncrementFloat(Bytes, f64),
    Append(Bytes, Bytes),
    SetRange {
        key: Bytes,
        offset: u64,
        data: Bytes,
    },
    SetBit {
        key: Bytes,
        offset: u32,
        bit: bool,
    },
    Rename(Transfer),
    RenameIfAbsent(Transfer),
    Copy(Transfer),
    CopyIfAbsent(Transfer),
    GetExpire(Bytes, Expiry),
    Expire(Bytes, Expiry, Vec<ExpireIf>),
    Persist(Bytes),
    Delete(Vec<Bytes>),
    DeleteIf(Bytes, Condition),
    GetDelete(Bytes),
    Flush,
}

/// A read. It enters the log only as a part of a transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Query {
    Get(Bytes),
    GetAll(Vec<Bytes>),
    /// Both ends are included. A negative one counts from the end of the value.
    GetRange {
        key: Bytes,
        start: i64,
        end: i64,
    },
    GetBit {
        key: Bytes,
        offset: u32,
    },
    ExpireTime(Bytes, Unit),
    /// Carries its random number, so that all servers choose the same key.
    RandomKey(u64),
    Exists(Vec<Bytes>),
    Length(Bytes),
    Type(Bytes),
    Count,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Set {
    pub key: Bytes,
    pub data: Bytes,
    pub condition: Option<Condition>,
    pub expiry: Expiry,
    /// Whether the reply is the old value.
    pub get: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Transfer {
    pub from: Bytes,
    pub to: Bytes,
}

/// A condition on the value of a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Condition {
    Absent,
    Present,
    Equals(Bytes),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Expiry {
    Never,
    Keep,
    AfterMillis(i64),
    At(Timestamp),
}

/// The options `NX`, `XX`, `GT` and `LT` of `EXPIRE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpireIf {
    Persistent,
    Volatile,
    Later,
    Earlier,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Unit {
    Seconds,
    Millis,
}

impl Proposal {
    pub const MAX_SMALL_BYTES: usize = 64 << 10;
    pub const MAX_LARGE_BYTES: usize = MAX_REPLY_BYTES;
}

impl Command {
    /// Returns whether the command can incur a [cost](Proposal).
    pub fn has_cost(&self) -> bool {
        match self {
            Self::Single(operation) => operation.has_cost(),
            Self::Transaction { operations, .. } => operations.iter().any(Operation::has_cost),
        }
    }

    /// Returns whether the command only deletes or reads. Such a command works while the disks are
    /// full.
    pub fn frees_space(&self) -> bool {
        match self {
            Self::Single(operation) => operation.frees_space(),
            Self::Transaction { operations, .. } => operations.iter().all(Operation::frees_space),
        }
    }
}

impl Operation {
    /// Reads free nothing, but clients expect that they keep working.
    fn frees_space(&self) -> bool {
        match self {
            Self::Delete(_)
            | Self::DeleteIf(..)
            | Self::GetDelete(_)
            | Self::Flush
            | Self::Expire(..)
            | Self::Constant(_)
            | Self::Query(_)
            | Self::Ttl(..)
            | Self::Time => true,
            Self::GetExpire(_, expiry) => !matches!(expiry, Expiry::Never),
            Self::Set(_)
            | Self::SetAll(_)
            | Self::SetAllIfAbsent(_)
            | Self::Increment(..)
            | Self::IncrementFloat(..)
            | Self::Append(..)
            | Self::SetRange { .. }
            | Self::SetBit { .. }
            | Self::Rename(_)
            | Self::RenameIfAbsent(_)
            | Self::Copy(_)
            | Self::CopyIfAbsent(_)
            | Self::Persist(_) => false,
        }
    }

    fn has_cost(&self) -> bool {
        match self {
            Self::Query(query) => query.has_cost(),
            Self::Set(set) => set.get,
            Self::GetDelete(_)
            | Self::GetExpire(..)
            | Self::Append(..)
            | Self::SetRange { .. }
            | Self::SetBit { .. }
            | Self::Copy(_)
            | Self::CopyIfAbsent(_) => true,
            Self::Constant(_)
            | Self::Ttl(..)
            | Self::Time
            | Self::SetAll(_)
            | Self::SetAllIfAbsent(_)
            | Self::Increment(..)
            | Self::IncrementFloat(..)
            | Self::Rename(_)
            | Self::RenameIfAbsent(_)
            | Self::Expire(..)
            | Self::Persist(_)
            | Self::Delete(_)
            | Self::DeleteIf(..)
            | Self::Flush => false,
        }
    }
}

impl Query {
    pub fn has_cost(&self) -> bool {
        match self {
            Self::Get(_) | Self::GetAll(_) | Self::GetRange { .. } | Self::RandomKey(_) => true,
            Self::GetBit { .. }
            | Self::ExpireTime(..)
            | Self::Exists(_)
            | Self::Length(_)
            | Self::Type(_)
            | Self::Count => false,
        }
    }
}

impl Condition {
    pub fn holds(&self, data: Option<&Bytes>) -> bool {
        match self {
            Self::Absent => data.is_none(),
            Self::Present => data.is_some(),
            Self::Equals(expected) => data == Some(expected),
        }
    }
}

impl Expiry {
    /// Returns when the key expires.
    pub fn resolve(self, old: Option<Timestamp>, now: Timestamp) -> Option<Timestamp> {
        match self {
            Self::Never => None,
            Self::Keep => old,
            Self::AfterMillis(millis) => Some(Timestamp(now.0.saturating_add(millis))),
            Self::At(time) => Some(time),
        }
    }
}

impl ExpireIf {
    pub fn holds(self, old: Option<Timestamp>, new: Option<Timestamp>) -> bool {
        match self {
            Self::Persistent => old.is_none(),
            Self::Volatile => old.is_some(),
            Self::Later => old.is_some() && new > old,
            Self::Earlier => old.is_none() || new < old,
        }
    }
}

impl Unit {
    pub fn millis(self) -> i64 {
        match self {
            Self::Seconds => 1_000,
            Self::Millis => 1,
        }
    }

    /// Converts milliseconds that are not negative to the nearest number of this unit.
    pub fn round(self, millis: i64) -> i64 {
        millis.saturating_add(self.millis() / 2) / self.millis()
    }
}
