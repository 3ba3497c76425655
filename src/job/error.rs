//! Why a job fails.

use std::error::Error;
use std::fmt::{self, Display, Formatter};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::id::Pid;
use crate::text::{escaped, shortened};

/// The error that the closure of a [`Job`](crate::Job) returns. The operator `?` converts most
/// errors into it.
///
/// Let the functions that the closure calls return this type too. A plain `Box<dyn Error>` does not
/// convert, because it is neither `Send` nor `Sync`.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// Why a [`Job`](crate::Job) has failed.
///
/// The message names a server and says what happened to it, as in "server 2 failed: No space left
/// on device". If the closure of this server also failed, with a different error, the message
/// includes that too.
#[derive(Clone, thiserror::Error)]
#[error("{failure}")]
pub struct JobError {
    failure: JobFailure,
    /// The error that this server's closure returned, if any. `Error::source` does not return it,
    /// because the message already includes its text.
    closure_error: Option<Arc<dyn Error + Send + Sync>>,
}

impl JobError {
    pub(super) fn new(failure: JobFailure) -> Self {
        Self { failure, closure_error: None }
    }

    pub(super) fn with_closure_error(failure: JobFailure, error: BoxError) -> Self {
        Self { failure, closure_error: Some(error.into()) }
    }

    /// Returns the server whose failure this server learned of first. That may be this server
    /// itself.
    ///
    /// The servers of a job can disagree about which server failed first, for example on the two
    /// sides of a partition.
    pub fn server(&self) -> Pid {
        self.failure.server
    }

    /// Returns the error that the closure of this server has returned, if any, so that you can
    /// downcast it. The errors of other servers arrive only as text.
    ///
    /// If another [`server`](Self::server) has failed first, this error may be a mere consequence,
    /// such as the `RecvError` of an inbox that has ended.
    ///
    /// ```
    /// use std::{fs, io};
    /// use raft_cluster::{Config, Job, Pid};
    ///
    /// let config = Config::local(1);
    /// let result = Job::new(&config, Pid::new(1), []).run(|_| Ok(fs::read("no-such-file")?));
    ///
    /// let error = result.unwrap_err();
    /// let cause = error.closure_error().and_then(|cause| cause.downcast_ref::<io::Error>());
    /// assert_eq!(cause.map(io::Error::kind), Some(io::ErrorKind::NotFound));
    /// ```
    pub fn closure_error(&self) -> Option<&(dyn Error + Send + Sync + 'static)> {
        self.closure_error.as_deref()
    }
}

/// A server, and what happened to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JobFailure {
    pub(super) server: Pid,
    /// What happened to the server, such as "did not begin". The error message puts the server's
    /// name in front: "server 2 did not begin".
    reason: String,
}

impl JobFailure {
    pub(super) fn new(server: Pid, reason: impl Into<String>) -> Self {
        Self { server, reason: reason.into() }
    }

    /// Appends a later failure to the reason of this one.
    pub(super) fn and(self, later: &Self) -> Self {
        Self::new(
            self.server,
            format!("{}; and server {} {}", self.reason, later.server, later.reason),
        )
    }

    /// Returns the length of the reason, in bytes.
    pub(super) fn reason_len(&self) -> usize {
        self.reason.len()
    }

    /// Returns a copy whose reason has at most `limit` bytes.
    pub(super) fn shortened(&self, limit: usize) -> Self {
        Self::new(self.server, shortened(&self.reason, limit))
    }
}

impl Display for JobFailure {
    /// Escapes control characters, because the reason may come from the network.
    ///
    /// Writes the message in one piece. Standard error has no buffer, and the servers of a job fail
    /// at the same moment, so separate writes would interleave on a shared terminal.
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let message = format!("server {} {}", self.server, escaped(&self.reason));
        f.write_str(&message)
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use super::*;

    #[test]
    fn an_error_is_written_in_one_piece() {
        struct Pieces(Vec<String>);

        impl Write for Pieces {
            fn write_str(&mut self, piece: &str) -> fmt::Result {
                self.0.push(piece.to_owned());
                Ok(())
            }
        }

        let error = JobError::new(JobFailure::new(Pid::new(2), "failed:\ndisk full"));
        let mut pieces = Pieces(Vec::new());
        write!(pieces, "{error}{error:?}").unwrap();
        assert_eq!(pieces.0, [r"server 2 failed:\ndisk full"; 2]);
    }
}
