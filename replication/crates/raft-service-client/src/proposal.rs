//! Tracks whether a command may have been applied.

use crate::RequestId;
use crate::error::Error;
use crate::transport::Reply;

/// The error of a command, which says whether the command may have taken effect.
///
/// The two variants cover all cases, so later versions will add no others.
#[derive(thiserror::Error)]
pub enum ProposeError {
    /// The command was not applied, so it is safe to propose it again. This assumes that no proxy
    /// repeats requests by itself.
    #[error("the command was not applied")]
    NotApplied(#[source] Error),
    /// The command may have been applied, or may be applied later. Proposing it again under a new
    /// id could apply it twice.
    ///
    /// Pass the id to [`propose_once`](crate::Client::propose_once) once the cause is resolved.
    /// Some causes are permanent, such as an expired id or a response that the service lost. In
    /// that case, only a query can show whether the command was applied.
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
    /// Returns whether the command may have been applied, or may still be. If not, it is safe to
    /// propose it again.
    pub fn may_have_been_applied(&self) -> bool {
        matches!(self, Self::Unknown { .. })
    }
}

/// Tracks whether any attempt to send a command may have taken effect. Once a command has an id,
/// its `ProposeError` is always created by `fail`, which chooses between `NotApplied` and
/// `Unknown`.
///
/// `is_ambiguous` is set as soon as one attempt may have taken effect. It is never cleared, because
/// an earlier attempt may have been applied even if a later attempt is refused.
pub(crate) struct Proposal {
    id: RequestId,
    is_ambiguous: bool,
}

impl Proposal {
    /// Starts tracking a command with a newly created id, which cannot have been sent before.
    pub(crate) fn fresh(id: RequestId) -> Self {
        Self { id, is_ambiguous: false }
    }

    /// Starts tracking a command whose id another call or process may already have sent. The
    /// command may therefore have been applied, whatever happens to the attempts of this call.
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
            // A success must be recorded too. The call can still fail if it cannot decode the
            // response, and that error must not claim that the command was not applied.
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
