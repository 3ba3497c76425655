//! A result that has not arrived yet.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use serde::de::DeserializeOwned;

use super::ProposeError;
use crate::machine::{NoResponse, Outcome, assert_outside, decode_response};
use crate::runtime::Claim;

/// The response to a [submitted](crate::Replica::submit) command, the end of a [barrier](crate::Replica::barrier), or
/// the next [change](crate::Replica::changed_since). Dropping it cancels nothing.
///
/// A thread calls [`wait`](Self::wait). An async task awaits it, on any runtime. The future has no timeout of its own.
#[must_use = "the response is lost if this is dropped"]
pub struct Pending<R> {
    claim: Claim,
    response: PhantomData<fn() -> R>,
}

impl<R: DeserializeOwned> Pending<R> {
    pub(super) fn new(claim: Claim) -> Self {
        Self { claim, response: PhantomData }
    }

    /// Blocks until this server has applied the command, and returns the response.
    ///
    /// # Errors
    ///
    /// [`TimedOut`](ProposeError::TimedOut) gives the pending command back. Each other [`ProposeError`] says whether
    /// the command was applied.
    ///
    /// # Panics
    ///
    /// Panics if the state machine, or a closure that reads it, calls this.
    pub fn wait(self, timeout: Duration) -> Result<R, ProposeError<R>> {
        assert_outside();
        self.claim.wait(timeout);
        self.result().unwrap_or_else(|| Err(ProposeError::TimedOut(self)))
    }

    fn result(&self) -> Option<Result<R, ProposeError<R>>> {
        if !self.claim.is_ready() {
            return None;
        }
        Some(match (self.claim.outcome(), self.claim.refusal()) {
            (Some(outcome), _) => into_result(outcome),
            (None, Some(refusal)) => Err(refusal.into()),
            (None, None) => Err(ProposeError::Stopped),
        })
    }
}

impl<R: DeserializeOwned> Future for Pending<R> {
    type Output = Result<R, ProposeError<R>>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.claim.register(cx.waker());
        self.result().map_or(Poll::Pending, Poll::Ready)
    }
}

impl<R> fmt::Debug for Pending<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}

pub(crate) fn into_result<R: DeserializeOwned>(outcome: Outcome) -> Result<R, ProposeError<R>> {
    match outcome {
        Ok(bytes) => {
            decode_response(bytes).map_err(|error| ProposeError::InvalidResponse(error.to_string()))
        }
        Err(NoResponse::Invalid(cause)) => Err(ProposeError::InvalidResponse(cause.clone())),
        Err(NoResponse::Lost) => Err(ProposeError::ResponseLost),
        Err(NoResponse::NotUpgraded(pids)) => Err(ProposeError::NotUpgraded(pids.clone())),
        Err(NoResponse::Reused) => Err(ProposeError::Reused),
        Err(NoResponse::Expired) => Err(ProposeError::Expired),
        Err(NoResponse::WrongClock) => Err(ProposeError::WrongClock),
    }
}
