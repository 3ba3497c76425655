//! Why a call fails.

use std::fmt;

use serde::Deserialize;

/// Why a call failed.
///
/// For a command, this is only the cause of the failure. [`ProposeError`](crate::ProposeError)
/// wraps it, and says whether the command may have been applied.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No server returned a result within the [timeout](crate::Builder::timeout). A later call may
    /// succeed.
    #[error("no server has given a result in time{}", list(.failures))]
    #[non_exhaustive]
    TimedOut {
        /// The last failure at each address that the client tried, and each name that it could not
        /// resolve.
        failures: Vec<Failure>,
    },
    /// The client refused the certificates of all servers, for example because they expired or name
    /// another host.
    #[error("no server has a certificate that this client accepts{}", list(.failures))]
    #[non_exhaustive]
    Untrusted {
        /// Lists each address, with the reason why its certificate was refused.
        failures: Vec<Failure>,
    },
    /// The service responded with an error that an immediate retry would not fix, such as a refused
    /// command or an invalid token.
    #[error(transparent)]
    Service(Problem),
    /// The command or query cannot be encoded, or would decode as another value, as `Some(None)`
    /// does.
    #[error("cannot encode the request")]
    Encode(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The result is not of the type that the client expects.
    #[error("cannot decode the result; check that the client has the same types as the service")]
    Decode(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// An error response of the service (RFC 9457). `calling/http.md` in the book lists them.
#[derive(Clone, PartialEq, Eq, Deserialize, thiserror::Error)]
#[error("{detail} (status {status}, code {code})")]
#[non_exhaustive]
pub struct Problem {
    /// The HTTP status, such as 403.
    #[serde(skip)]
    pub status: u16,
    /// A stable name of the error for programs to match on, such as `expired`.
    pub code: String,
    /// A human-readable explanation of the error.
    pub detail: String,
    // The server's statement on whether this one attempt was applied. The field is private because
    // it could mislead applications: an earlier attempt of the same command may have been applied
    // even if this one was not.
    this_attempt_applied: Option<String>,
}

/// A failed attempt or name lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// The url of the server.
    pub url: String,
    /// A human-readable explanation of the failure.
    pub reason: String,
}

impl Problem {
    /// Returns whether the server promises that this attempt has no effect, now or later.
    pub(crate) fn rules_out_effect(&self) -> bool {
        self.this_attempt_applied.as_deref() == Some("no")
    }

    /// Returns whether the same request may soon succeed.
    pub(crate) fn is_transient(&self) -> bool {
        // `wrong_clock` means that the timestamp in the request id is too far ahead of the
        // cluster's time. That error is transient, because the id becomes valid once the cluster's
        // time catches up.
        matches!(self.status, 408 | 429 | 502..=504) || self.is_wrong_clock()
    }

    /// Returns whether the cluster refused the id as too old, or as too far in the future.
    pub(crate) fn rejects_time_of_id(&self) -> bool {
        self.code == "expired" || self.is_wrong_clock()
    }

    fn is_wrong_clock(&self) -> bool {
        self.code == "wrong_clock"
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.url, self.reason)
    }
}

fn list(failures: &[Failure]) -> String {
    failures.iter().map(|failure| format!("; {failure}")).collect()
}
