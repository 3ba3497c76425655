//! The errors of a replica. The error of a command is defined in `pending`.

use std::error::Error;
use std::path::PathBuf;

use raft_cluster::Pid;

use crate::machine::Unreadable;
use crate::membership::VoterFieldError;

/// The error returned when a server cannot start.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The data directory cannot be used.
    #[error("cannot use the data directory {}", .directory.display())]
    #[non_exhaustive]
    Directory {
        /// The data directory.
        directory: PathBuf,
        /// The cause.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The connections to the other servers cannot be set up.
    #[error("cannot connect server {pid} with the cluster")]
    #[non_exhaustive]
    Network {
        /// This server.
        pid: Pid,
        /// The cause.
        source: raft_cluster::StartError,
    },
    /// The cluster requires a later [`VERSION`](crate::StateMachine::VERSION) of the program, or it
    /// uses keys and this server has none.
    #[error("{reason}")]
    #[non_exhaustive]
    Incompatible {
        /// The cause, and how to correct it.
        reason: String,
    },
    /// The configuration gives all servers `"voter": false`.
    #[error(
        "the configuration has no voter; remove `\"voter\": false` from the `info` of a server"
    )]
    NoVoters,
    /// The configuration does not say clearly whether a server is a voter.
    #[error(transparent)]
    VoterField(#[from] VoterFieldError),
    /// The operating system failed to start a thread or to provide a random number.
    #[error("cannot start the threads of the server")]
    #[non_exhaustive]
    Threads {
        /// The cause.
        source: std::io::Error,
    },
}

/// The error returned when a read fails.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// No leader confirmed the read in time, or the state machine is blocked. The state is unknown.
    #[error("the read has timed out; check that enough servers run, or see `Replica::status`")]
    TimedOut,
    /// [`wait_for`](crate::Replica::wait_for) timed out, and a final linearizable read did not find
    /// the awaited state.
    #[error("the awaited state has not appeared in time")]
    NotFound,
    /// This server has [diverged](crate::ConditionKind::Diverged), so its state is probably wrong.
    /// Use another server.
    #[error("this server has diverged from the others; use another server")]
    Diverged,
    /// The server has stopped. [`Replica::status`](crate::Replica::status) says why.
    #[error("the server has stopped")]
    Stopped,
}

/// The error returned when a leadership transfer fails.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The server did not become the leader in time. It may be down, or its log may be incomplete.
    #[error(
        "server {to} has not become the leader in time; check that it is a voter, and that it is running and up to \
         date"
    )]
    #[non_exhaustive]
    TimedOut {
        /// The server that was asked to take over.
        to: Pid,
    },
    /// This server has stopped.
    #[error("the server has stopped")]
    Stopped,
}

impl From<Unreadable> for ReadError {
    fn from(cause: Unreadable) -> Self {
        match cause {
            Unreadable::Locked => Self::TimedOut,
            Unreadable::Poisoned => Self::Stopped,
        }
    }
}
