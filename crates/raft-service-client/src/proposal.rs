//! Tracks whether a command may have been applied.

use crate::error::Error;
use crate::id::RequestId;
use crate::transport::Reply;

/// The error of a command, which says whether the command may have taken effect.
///
/// The two variants cover all cases, so later versions will add no others.
#[derive(thiserror::Error)]
pub enum ProposeError {
    /// The command was not applied, so it is safe to propose it again. This assumes that no proxy repeats requests by
    /// itself.
    #[error("the command was not applied")]
    NotApplied(#[source] Error),
    /// The command may have been applied, or may be applied later. Proposing it again under a new id could apply it
    /// twice.
    ///
    /// Pass the id to [`propose_once`](crate::Client::propose_once) once the cause is resolved. Some causes are
    /// permanent, such as an expired id or a response that the service lost. In that case, only a query can show
    /// whether the command was applied.
    #[error("the command with the id {id} may have been applied")]
    #[non_exhaustive]
    Unknown {
        /// The id of the command.
        id: RequestId,
        /// Why the client gave up.
        source: Error,
    },
}

impl ProposeError {
    /// Returns whether the command may have been applied, or may still be. If not, it is safe to propose it again.
    pub fn may_have_been_applied(&self) -> bool {
        matches!(self, Self::Unknown { .. })
    }
}

/// All attempts with one id. Once an id is assigned to a command, only this type creates its errors.
///
/// `is_ambiguous` is never cleared, because a refusal says nothing about an earlier attempt.
pub(crate) struct Proposal {
    id: RequestId,
    is_ambiguous: bool,
}

impl Proposal {
    /// Begins with an id that no other call knows.
    pub(crate) fn fresh(id: RequestId) -> Self {
        Self { id, is_ambiguous: false }
    }

    /// Begins with an id that another call or process may have sent.
    pub(crate) fn resumed(id: RequestId) -> Self {
        Self { id, is_ambiguous: true }
    }

    pub(crate) fn id(&self) -> RequestId {
        self.id
    }

    pub(crate) fn record(&mut self, reply: &Reply) {
        let had_no_effect = match reply {
            Reply::NotSent(_) | Reply::Untrusted(_) => true,
            Reply::Problem(problem) => problem.rules_out_effect(),
            // The call can still fail after a success, when it decodes the response.
            Reply::Success(_) | Reply::Lost(_) => false,
        };
        if !had_no_effect {
            self.is_ambiguous = true;
        }
    }

    pub(crate) fn fail(self, source: Error) -> ProposeError {
        if self.is_ambiguous {
            ProposeError::Unknown { id: self.id, source }
        } else {
            ProposeError::NotApplied(source)
        }
    }
}
