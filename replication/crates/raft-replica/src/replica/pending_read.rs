//! A handle that waits until this server's copy of the state is up to date, or has changed.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use super::error::ReadError;
use crate::engine::Refusal;
use crate::machine::assert_outside;
use crate::runtime::Claim;

/// Waits for the end of a [barrier](crate::Replica::barrier), or for the next
/// [change](crate::Replica::changed_since).
///
/// In a thread, call [`wait`](Self::wait). In an async task, await it, which works on any runtime.
/// The future has no timeout of its own.
#[must_use = "this waits only if you call `wait` or await it"]
pub struct PendingRead(Claim);

impl PendingRead {
    pub(super) fn new(claim: Claim) -> Self {
        Self(claim)
    }

    /// Blocks until the barrier has ended, or the change has happened.
    ///
    /// # Errors
    ///
    /// [`TimedOut`](ReadError::TimedOut) after the timeout, in which case you can wait again. The
    /// call also fails if the server stops or has [diverged](crate::ConditionKind::Diverged).
    ///
    /// # Panics
    ///
    /// Panics if the state machine, or a closure that reads it, calls this.
    pub fn wait(&self, timeout: Duration) -> Result<(), ReadError> {
        assert_outside();
        self.0.wait(timeout);
        self.result().unwrap_or(Err(ReadError::TimedOut))
    }

    fn result(&self) -> Option<Result<(), ReadError>> {
        let Self(claim) = self;
        if !claim.is_ready() {
            return None;
        }
        if claim.outcome().is_some() {
            return Some(Ok(()));
        }
        match claim.refusal() {
            Some(Refusal::Diverged) => Some(Err(ReadError::Diverged)),
            _ => Some(Err(ReadError::Stopped)),
        }
    }
}

impl Future for PendingRead {
    type Output = Result<(), ReadError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.register(cx.waker());
        self.result().map_or(Poll::Pending, Poll::Ready)
    }
}

impl fmt::Debug for PendingRead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingRead").finish_non_exhaustive()
    }
}
