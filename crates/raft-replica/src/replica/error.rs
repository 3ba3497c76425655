//! The errors of a replica. The error of a command is defined in `pending`.

use std::error::Error;
use std::fmt;
use std::path::PathBuf;

use raft_cluster::Pid;

use crate::machine::Unreadable;
use crate::status::ReconfigureError;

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
    /// The configuration gives all servers `"voter": false`.
    #[error("the configuration has no voter; remove `\"voter\": false` from a server")]
    NoVoters,
    /// The operating system failed to start a thread or to provide a random number.
    #[error("cannot start the threads of the server")]
    Threads {
        /// The cause.
        source: std::io::Error,
    },
}

/// Why a read failed.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// No leader confirmed the read in time, or the state machine is blocked. The state is unknown.
    #[error("the read has timed out; check that enough servers run, or see `Replica::status`")]
    TimedOut,
    /// [`wait_for`](crate::Replica::wait_for) timed out, and a final linearizable read did not find the awaited state.
    #[error("the awaited state has not appeared in time")]
    NotFound,
    /// This server has [diverged](crate::ConditionKind::Diverged), so its state is probably wrong. Use another server.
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
    /// The server did not become the leader in time. It may be down, or its log may be incomplete.
    #[error("server {to} has not become the leader in time")]
    TimedOut {
        /// The server that should lead.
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

/// Implements `Debug` like `Display`, with all causes: `main` and `unwrap` print errors with `Debug`.
macro_rules! print_with_causes {
    ($($error:ty),+) => {
        $(impl fmt::Debug for $error {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{self}")?;
                let causes = std::iter::successors(self.source(), |&cause| cause.source());
                for cause in causes {
                    write!(f, ": {cause}")?;
                }
                Ok(())
            }
        })+
    };
}

print_with_causes!(StartError, ReadError, ReconfigureError, TransferError);
