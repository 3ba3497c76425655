//! The trait that users implement.

use raft_replica::StateMachine;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::caller::Caller;

/// A state machine that other programs can call. Its commands change the state, and its queries
/// read it.
///
/// All methods run on ordinary threads, several at a time. A panic in one of them fails only its
/// request.
pub trait Service: StateMachine {
    /// A question about the state, usually an enum.
    type Query: Serialize + DeserializeOwned;

    /// The result of a query.
    ///
    /// A watch detects a change by comparing hashes of answers. The hash ignores the order of a
    /// map's entries, but not the order of a sequence. An answer therefore must not contain a
    /// `HashSet`, which is encoded as a sequence whose order differs between servers. Use a
    /// `BTreeSet` instead.
    type Answer: Serialize + DeserializeOwned;

    /// Answers a query. The result may depend only on the state and the query, because all clients
    /// that watch the same query share one result.
    ///
    /// Keep it quick, because this server applies no commands while it runs.
    fn query(&self, query: &Self::Query) -> Self::Answer;

    /// Checks a client's command before it is proposed. Use it to refuse bad values, such as a name
    /// that is too long. Like [`may_propose`](Self::may_propose), it gets exactly the value that
    /// `apply` will get.
    ///
    /// Only the server that received the request calls this, so the rules may change between
    /// versions. Commands that your program proposes through its replica are not checked.
    ///
    /// # Errors
    ///
    /// Return a message to refuse the command. The client gets it with the status 400.
    fn check(_command: &Self::Command) -> Result<(), String> {
        Ok(())
    }

    /// Returns whether a caller may send a command. If not, it gets the status 403. See [`Caller`]
    /// for an example.
    ///
    /// The server that received the request calls this before [`check`](Self::check). By default,
    /// every token that is not marked `read` may send every command.
    fn may_propose(_caller: &Caller, _command: &Self::Command) -> bool {
        true
    }

    /// Returns whether a caller may send or watch a query. If not, it gets the status 403.
    ///
    /// The answer does not depend on the caller, so a query must itself say whose data it reads,
    /// and this method must check that. By default, every token may send every query.
    fn may_query(_caller: &Caller, _query: &Self::Query) -> bool {
        true
    }
}
