//! Replies, independent of the version of the protocol.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The limit for [`Reply::size`]. A short request can name a large value many times.
pub const MAX_REPLY_BYTES: usize = 16 << 20;

/// The memory that a reply takes in addition to its strings. It is a constant, since `apply` must
/// not depend on the platform.
const OVERHEAD_BYTES: usize = 48;

/// About the memory for the texts in an error.
const ERROR_BYTES: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Ok,
    Status(String),
    Error(Error),
    Integer(i64),
    String(Bytes),
    Null,
    Array(Vec<Reply>),
    /// The reply to `EXEC` if a watched key changed.
    NullArray,
    Map(Vec<(Reply, Reply)>),
}

/// An error reply. An error that also exists in Redis uses the same text, because clients match on
/// it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    #[error("ERR unknown command '{name}', with args beginning with: {args}")]
    UnknownCommand { name: String, args: String },
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(String),
    #[error("ERR syntax error")]
    Syntax,
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    #[error("ERR decrement would overflow")]
    DecrementOverflow,
    #[error("ERR value is not a valid float")]
    NotFloat,
    #[error("ERR increment would produce NaN or Infinity")]
    NotFinite,
    #[error("ERR offset is out of range")]
    InvalidOffset,
    #[error("ERR bit offset is not an integer or out of range")]
    InvalidBitOffset,
    #[error("ERR bit is not an integer or out of range")]
    InvalidBit,
    #[error("ERR string exceeds maximum allowed size (8 MiB)")]
    ValueTooLarge,
    #[error("ERR no such key")]
    NoSuchKey,
    #[error("ERR source and destination objects are the same")]
    SameKey,
    #[error("ERR invalid expire time in '{0}' command")]
    InvalidExpiry(String),
    #[error("ERR Unsupported option {0}")]
    UnsupportedOption(String),
    #[error("ERR NX and XX, GT or LT options at the same time are not compatible")]
    NxWithOtherOption,
    #[error("ERR GT and LT options at the same time are not compatible")]
    GtWithLt,
    #[error("ERR invalid cursor")]
    InvalidCursor,
    #[error("ERR unknown type name '{0}'")]
    UnknownType(String),
    #[error("ERR the pattern takes too long to match; use a shorter one")]
    PatternTooCostly,
    #[error("ERR there are too many keys for KEYS; use SCAN")]
    TooManyKeys,
    #[error("ERR DB index is out of range")]
    UnknownDatabase,
    #[error("NOPROTO unsupported protocol version")]
    UnknownProtocol,
    #[error("NOAUTH Authentication required.")]
    NotAuthenticated,
    #[error("WRONGPASS invalid username-password pair or user is disabled.")]
    WrongPassword,
    #[error(
        "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
         configuration is correct?"
    )]
    NoPasswordConfigured,
    #[error("ERR Protocol error: {0}")]
    Protocol(String),
    #[error("ERR MULTI calls can not be nested")]
    NestedMulti,
    #[error("ERR WATCH inside MULTI is not allowed")]
    WatchInMulti,
    #[error("ERR Command not allowed inside a transaction")]
    NotInTransaction,
    #[error("ERR EXEC without MULTI")]
    ExecWithoutMulti,
    #[error("ERR DISCARD without MULTI")]
    DiscardWithoutMulti,
    #[error("EXECABORT Transaction discarded because of previous errors.")]
    ExecAbort,
    #[error("ERR the transaction is too large; split it")]
    TransactionTooLarge,
    #[error("ERR the transaction returns or copies too much, so nothing was applied; split it")]
    TooCostly,
    #[error("ERR the reply is too large; ask for fewer keys")]
    ReplyTooLarge,
    #[error("ERR max number of clients reached")]
    TooManyClients,
    #[error("OOM command not allowed while the cluster is low on space; delete keys, or see INFO")]
    NoSpace,
    #[error("ERR {cause} (status: {status})")]
    Replica { cause: String, status: String },
}

impl Reply {
    pub fn text(text: impl Into<String>) -> Self {
        Self::String(text.into().into())
    }

    pub fn count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// Returns about how much memory the reply takes if it shares none.
    pub fn size(&self) -> usize {
        let content = match self {
            Self::Ok | Self::Integer(_) | Self::Null | Self::NullArray => 0,
            Self::Status(text) => text.len(),
            Self::Error(_) => ERROR_BYTES,
            Self::String(data) => data.len(),
            Self::Array(items) => items.iter().map(Self::size).fold(0, usize::saturating_add),
            Self::Map(pairs) => pairs.iter().map(|(key, value)| key.size() + value.size()).sum(),
        };
        content.saturating_add(OVERHEAD_BYTES)
    }
}

impl From<Error> for Reply {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}

impl From<bool> for Reply {
    fn from(value: bool) -> Self {
        Self::Integer(value.into())
    }
}
