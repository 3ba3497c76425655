//! A result that has not arrived yet.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use serde::de::DeserializeOwned;

use super::ProposeError;
use crate::machine::{Outcome, assert_outside, decode_response};
use crate::runtime::Slot;

/// The response to a [submitted](crate::Replica::submit) command, or the end of a
/// [barrier](crate::Replica::barrier). Dropping it cancels nothing.
///
/// A thread calls [`wait`](Self::wait). An async task awaits it, on any runtime. The future has no timeout of its own.
#[must_use = "the response is lost if this is dropped"]
pub struct Pending<R> {
    slot: Arc<Slot>,
    response: PhantomData<fn() -> R>,
}

impl<R: DeserializeOwned> Pending<R> {
    pub(super) fn new(slot: Arc<Slot>) -> Self {
        Self { slot, response: PhantomData }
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
        match self.slot.wait(timeout) {
            Poll::Ready(outcome) => into_result(outcome.ok_or(ProposeError::Stopped)?),
            Poll::Pending => Err(ProposeError::TimedOut(self)),
        }
    }
}

impl<R: DeserializeOwned> Future for Pending<R> {
    type Output = Result<R, ProposeError<R>>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.slot.poll(cx.waker()).map(|outcome| into_result(outcome.ok_or(ProposeError::Stopped)?))
    }
}

impl<R> fmt::Debug for Pending<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").finish_non_exhaustive()
    }
}

pub(crate) fn into_result<R: DeserializeOwned>(outcome: Outcome) -> Result<R, ProposeError<R>> {
    match outcome {
        Outcome::Response(bytes) => decode_response(&bytes)
            .map_err(|error| ProposeError::InvalidResponse(error.to_string())),
        Outcome::InvalidResponse(cause) => Err(ProposeError::InvalidResponse(cause)),
        Outcome::ResponseLost => Err(ProposeError::ResponseLost),
        Outcome::NotUpgraded(pids) => Err(ProposeError::NotUpgraded(pids)),
    }
}
