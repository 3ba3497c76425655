//! The trait that users implement for a state on disk.

use raft_replica::DiskMachine;
use raft_replica::redb::{self, ReadTransaction};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::caller::Caller;

/// A [`DiskMachine`] that other programs can call. Its state may be larger than memory.
///
/// Pass an [`OnDisk`](crate::OnDisk) to [`run`](crate::run). See [`writing/on-disk.md`] in the book for an
/// example. All methods run on ordinary threads, several at a time. A panic in one of them fails only its request.
///
/// **This is experimental**, as [`DiskMachine`] explains.
///
#[doc = concat!("[`writing/on-disk.md`]: ", env!("CARGO_PKG_REPOSITORY"), "/blob/main/docs/writing/on-disk.md")]
pub trait DiskService: DiskMachine {
    /// A question about the state, usually an enum.
    type Query: Serialize + DeserializeOwned;

    /// The result of a query. As for a [service in memory](crate::Service::Answer), it must not contain a `HashSet`.
    type Answer: Serialize + DeserializeOwned;

    /// Answers a query. The result may depend only on the rows and the query, because all clients that watch the same
    /// query share one result.
    ///
    /// This may block on the disk, and the server applies commands meanwhile. The whole answer is in memory, so limit
    /// how many rows it can contain.
    ///
    /// # Errors
    ///
    /// Return any error of the database. The server logs it and responds with 503, so that the client tries another
    /// server.
    fn query(tx: &ReadTransaction, query: &Self::Query) -> Result<Self::Answer, redb::Error>;

    /// Checks a client's command before it is proposed, as [`Service::check`](crate::Service::check) does.
    ///
    /// # Errors
    ///
    /// Return a message to refuse the command. The client gets it with the status 400.
    fn check(_command: &Self::Command) -> Result<(), String> {
        Ok(())
    }

    /// Returns whether a caller may send a command, as [`Service::may_propose`](crate::Service::may_propose) does.
    fn may_propose(_caller: &Caller, _command: &Self::Command) -> bool {
        true
    }

    /// Returns whether a caller may ask or watch a query, as [`Service::may_query`](crate::Service::may_query) does.
    fn may_query(_caller: &Caller, _query: &Self::Query) -> bool {
        true
    }
}
