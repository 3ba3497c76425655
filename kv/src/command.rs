//! The commands of the log. The names of all variants and fields are part of the format on disk.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::keyspace::{Timestamp, Version};
use crate::reply::{Error, Reply};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    Single(Operation),
    /// Executes all operations, unless a watched key has changed.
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
    Set(Set),
    SetAll(Vec<(Bytes, Bytes)>),
    SetAllIfAbsent(Vec<(Bytes, Bytes)>),
    Increment(Bytes, i64),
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
    pub expiry: Option<Expiry>,
    /// Whether the reply is the old value.
    pub get: bool,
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

impl Command {
    /// Returns whether the reply can contain values, and so be much larger than the command.
    pub fn returns_values(&self) -> bool {
        match self {
            Self::Single(operation) => operation.returns_values(),
            Self::Transaction { operations, .. } => {
                operations.iter().any(Operation::returns_values)
            }
        }
    }

    /// Returns whether the command only deletes or reads. Such a command works while the disks are full.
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
            | Self::Ttl(..) => true,
            Self::Set(_)
            | Self::SetAll(_)
            | Self::SetAllIfAbsent(_)
            | Self::Increment(..)
            | Self::Persist(_) => false,
        }
    }

    fn returns_values(&self) -> bool {
        matches!(self, Self::Query(_) | Self::GetDelete(_) | Self::Set(Set { get: true, .. }))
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
    pub fn resolve(
        self,
        old: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<Option<Timestamp>, Error> {
        match self {
            Self::Keep => Ok(old),
            Self::AfterMillis(millis) => {
                let time = now.0.checked_add(millis).ok_or(Error::InvalidExpiry)?;
                Ok(Some(Timestamp(time)))
            }
            Self::At(time) => Ok(Some(time)),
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
}
