//! Replies, independent of the version of the protocol.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The limit for [`Reply::size`]. A short request can name a large value many times.
pub const MAX_REPLY_BYTES: usize = 16 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Ok,
    Status(String),
    Error(Error),
    Integer(i64),
    String(Bytes),
    Null,
    Array(Vec<Reply>),
    /// The reply to `EXEC` if a watched key has changed.
    NullArray,
    Map(Vec<(Reply, Reply)>),
}

/// An error reply. Where Redis has the same error, it has the same text: clients match on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Error {
    #[error("ERR unknown command '{0}'")]
    UnknownCommand(String),
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(String),
    #[error("ERR syntax error")]
    Syntax,
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    #[error("ERR invalid expire time")]
    InvalidExpiry,
    #[error("ERR invalid cursor")]
    InvalidCursor,
    #[error("ERR patterns support only * and ?, and must be UTF-8")]
    UnsupportedPattern,
    #[error("ERR DB index is out of range")]
    UnknownDatabase,
    #[error("NOPROTO unsupported protocol version")]
    UnknownProtocol,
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
    #[error("ERR the command was executed, but its reply is too large; ask for fewer keys")]
    ReplyTooLarge,
    #[error("ERR max number of clients reached")]
    TooManyClients,
    #[error(
        "OOM command not allowed while the cluster is short of space; delete keys, or see INFO"
    )]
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

    /// Returns the total length of the strings.
    pub fn size(&self) -> usize {
        match self {
            Self::String(data) => data.len(),
            Self::Array(items) => items.iter().map(Self::size).fold(0, usize::saturating_add),
            _ => 0,
        }
    }

    /// Returns this reply, or an error if it is too large.
    pub fn limit(self, bytes: usize) -> Self {
        if self.size() <= bytes { self } else { Error::ReplyTooLarge.into() }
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
