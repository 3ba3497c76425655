//! Why a job fails.

use std::error::Error;
use std::fmt::{self, Display, Formatter, Write};
use std::iter;

use serde::{Deserialize, Serialize};

use crate::id::Pid;

/// How many characters of a reason travel to the peers. An error can be of any length, but a status
/// has to fit into a message.
const MAX_REASON: usize = 1_000;

/// Why a [`Job`](crate::Job) has failed.
///
/// The message names a server and says what happened to it, as in "server 2 failed: No space left
/// on device". If the closure of this server had another error, the message includes that too.
#[derive(Clone, thiserror::Error)]
#[error("{0}")]
pub struct JobError(pub(super) Failure);

impl JobError {
    /// Returns the first server that this one knew to have failed, which may be this one.
    ///
    /// The servers of a job can name different ones, for example on the two sides of a partition.
    pub fn server(&self) -> Pid {
        self.0.server
    }
}

/// A server, and what happened to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Failure {
    pub(super) server: Pid,
    /// Completes a sentence that begins with "server 2".
    reason: String,
}

impl Failure {
    pub(super) fn new(server: Pid, reason: impl Into<String>) -> Self {
        Self { server, reason: reason.into() }
    }

    /// Mentions a later failure too.
    pub(super) fn and(self, later: &Self) -> Self {
        Self::new(
            self.server,
            format!("{}; and server {} {}", self.reason, later.server, later.reason),
        )
    }

    /// Returns the form in which the peers get this failure.
    pub(super) fn shortened(self) -> Self {
        Self::new(self.server, String::from_iter(self.reason.chars().take(MAX_REASON)))
    }
}

impl Display for Failure {
    /// Escapes control characters, because the reason may come from the network.
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "server {} ", self.server)?;
        for character in self.reason.chars() {
            if character.is_control() {
                write!(f, "{}", character.escape_default())?;
            } else {
                f.write_char(character)?;
            }
        }
        Ok(())
    }
}

/// Returns the message of an error and all its causes, separated by colons.
pub(super) fn with_causes(error: &dyn Error) -> String {
    let causes = iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
