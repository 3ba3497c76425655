//! The errors of a replica.

use std::error::Error;
use std::fmt;
use std::path::PathBuf;

use raft_cluster::Pid;

use crate::engine::Refusal;
use crate::machine::Unreadable;
use crate::replica::Pending;
use crate::status::{ReconfigureError, list};

/// Why a server does not start.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The data directory cannot be used.
    #[error("cannot use the data directory {}", .directory.display())]
    Directory {
        /// The data directory.
        directory: PathBuf,
        /// The cause.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The connections to the other servers cannot be set up.
    #[error("cannot connect server {pid} with the cluster")]
    Network {
        /// This server.
        pid: Pid,
        /// The cause.
        source: raft_cluster::StartError,
    },
    /// The cluster needs a later [`VERSION`](crate::StateMachine::VERSION) of the program, or it needs keys.
    #[error("{reason}")]
    Incompatible {
        /// The cause, and how to correct it.
        reason: String,
    },
    /// All servers have `"voter": false`.
    #[error("the configuration has no voter; remove `\"voter\": false` from a server")]
    NoVoters,
    /// The operating system has refused a thread or a random number.
    #[error("cannot start the threads of the server")]
    Threads {
        /// The cause.
        source: std::io::Error,
    },
}

/// Why there is no response to a command. `R` is the type of the response.
///
/// "Nothing was proposed" describes only this call. An earlier attempt with the same
/// [request id](crate::Replica::propose_once) may have been applied, or may still be.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError<R> {
    /// Too many commands wait for their responses. Nothing was proposed. Try again later.
    #[error("too many commands wait for their responses; nothing was proposed")]
    Busy,
    /// Too many voters are short of space, on their disks or in their logs. Nothing was proposed.
    ///
    /// Commands that [free space](crate::StateMachine::frees_space), reads, backups and membership changes still work.
    /// [`Replica::status`](crate::Replica::status) names the servers.
    #[error(
        "the cluster is short of space, and accepts only commands that free some; nothing was proposed"
    )]
    NoSpace,
    /// This server has [diverged](crate::Problem::Diverged). Nothing was proposed. Use another server.
    #[error(
        "this server has diverged from the others; nothing was proposed, so use another server"
    )]
    Diverged,
    /// The command is too large. Nothing was proposed.
    #[error("the command has {size} bytes, and the limit is {limit}; nothing was proposed")]
    TooLarge {
        /// The size of the command in bytes.
        size: usize,
        /// The size of the largest command in bytes.
        limit: usize,
    },
    /// The command does not survive [encoding and decoding](crate::StateMachine#encoding). Nothing was proposed.
    #[error("the command does not survive encoding: {0}; nothing was proposed")]
    InvalidCommand(String),
    /// These servers are not known to run the version that the command
    /// [requires](crate::StateMachine::required_version). The command was not applied.
    ///
    /// A request id keeps this outcome, so no late attempt is applied either. After the upgrade, use a new id.
    #[error("the command needs a later version of the program on {}; it was not applied", list(.0))]
    NotUpgraded(Vec<Pid>),
    /// The command was applied, but its response does not survive
    /// [encoding and decoding](crate::StateMachine#encoding).
    #[error("the command was applied, but its response does not survive encoding: {0}")]
    InvalidResponse(String),
    /// The request id belongs to another command. This one was not applied, and never will be under this id.
    #[error(
        "the request id belongs to another command, so this one was not applied; use a new id for each command"
    )]
    Reused,
    /// The request id is older than all that the cluster remembers. This attempt did nothing, and no later one will.
    /// An earlier attempt may have been applied, so look at the state before you use a new id.
    #[error(
        "the request id has expired, but an earlier attempt may have been applied; look at the state before you use a new id"
    )]
    Expired,
    /// The request id is more than 2 s ahead of the [cluster's time](crate::Replica::cluster_time). This attempt did
    /// nothing. But another one with this id may be applied once its time has come, so the outcome is unknown.
    #[error(
        "the request id is ahead of the cluster's time, and another attempt may still be applied; correct the clock that has made the id"
    )]
    WrongClock,
    /// The response has not arrived in time. The command is still under way, and is never applied twice.
    /// [`wait`](Pending::wait) again, or drop it.
    #[error(
        "there is no response yet, but the command may still be applied; check that enough servers run, or see `Replica::status`"
    )]
    TimedOut(Pending<R>),
    /// The command was committed, but its response is gone. This server has caught up by a snapshot, which keeps
    /// only 16 MiB of its responses. Or the command has a request id, and the responses to later ids take 32 MiB.
    ///
    /// In the first case, the lost outcome may also have been an error such as `NotUpgraded`.
    #[error(
        "the command was committed, but its response is gone, since this server was far behind or the attempt was late"
    )]
    ResponseLost,
    /// The server has stopped. The command may have been applied.
    /// [`Replica::status`](crate::Replica::status) says why.
    #[error("the server has stopped; the command may have been applied")]
    Stopped,
}

/// Why a read has failed.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// No leader has confirmed the read in time, or the state machine is blocked. The state is unknown.
    #[error("the read has timed out; check that enough servers run, or see `Replica::status`")]
    TimedOut,
    /// The time of [`wait_for`](crate::Replica::wait_for) has ended, and a linearizable read has then found nothing.
    #[error("the awaited state has not appeared in time")]
    NotFound,
    /// This server has [diverged](crate::Problem::Diverged), so its state is probably wrong. Use another server.
    #[error("this server has diverged from the others; use another server")]
    Diverged,
    /// The server has stopped. [`Replica::status`](crate::Replica::status) says why.
    #[error("the server has stopped")]
    Stopped,
}

/// Why the leadership was not transferred.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The server does not lead in time. It may be down, or it may not have the whole log.
    #[error("server {to} has not become the leader in time")]
    TimedOut {
        /// The server that should lead.
        to: Pid,
    },
    /// This server has stopped.
    #[error("the server has stopped")]
    Stopped,
}

impl<R> From<Refusal> for ProposeError<R> {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NoSpace => Self::NoSpace,
            Refusal::Diverged => Self::Diverged,
        }
    }
}

impl ReadError {
    /// Converts the error of a barrier, or of a wait for a change.
    #[expect(clippy::needless_pass_by_value, reason = "`map_err` passes the error by value")]
    pub(super) fn of_wait(error: ProposeError<()>) -> Self {
        match error {
            ProposeError::TimedOut(_) => Self::TimedOut,
            ProposeError::Diverged => Self::Diverged,
            _ => Self::Stopped,
        }
    }
}

impl From<Unreadable> for ReadError {
    fn from(cause: Unreadable) -> Self {
        match cause {
            Unreadable::Locked => Self::TimedOut,
            Unreadable::Poisoned => Self::Stopped,
        }
    }
}

impl<R> fmt::Debug for ProposeError<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Implements `Debug` like `Display`, with all causes: `main` and `unwrap` print errors with `Debug`.
macro_rules! print_with_causes {
    ($($error:ty),+) => {
        $(impl fmt::Debug for $error {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{self}")?;
                let causes = std::iter::successors(self.source(), |&cause| cause.source());
                causes.into_iter().try_for_each(|cause| write!(f, ": {cause}"))
            }
        })+
    };
}

print_with_causes!(StartError, ReadError, ReconfigureError, TransferError);
