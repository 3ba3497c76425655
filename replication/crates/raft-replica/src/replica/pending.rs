//! A result that is still pending, and the errors that can arrive instead.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use raft_cluster::Pid;
use serde::de::DeserializeOwned;

use crate::engine::Refusal;
use crate::machine::{CodecError, NoResponse, Outcome, assert_outside, decode_response};
use crate::runtime::Claim;
use crate::status::list;

/// The response to a [submitted](crate::Replica::submit) command. Dropping it does not cancel the
/// command.
///
/// In a thread, call [`wait`](Self::wait). In an async task, await it, which works on any runtime.
/// The future has no timeout of its own.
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
    /// [`TimedOut`](ProposeError::TimedOut) contains this handle, so that you can continue to wait.
    /// Each [`ProposeError`] says whether the command [may have been
    /// applied](ProposeError::may_have_been_applied).
    ///
    /// # Panics
    ///
    /// Panics if the state machine, or a closure that reads it, calls this.
    pub fn wait(self, timeout: Duration) -> Result<R, ProposeError<R>> {
        self.wait_until_ready(timeout);
        self.result().unwrap_or_else(|| Err(ProposeError::TimedOut(self)))
    }

    /// Blocks like [`wait`](Self::wait), but keeps the handle, so that you can ask for the
    /// [`index`](Self::index) before you take the response. Returns whether the response or an
    /// error has arrived.
    ///
    /// ```no_run
    /// # use raft_replica::{ProposeError, Replica, StateMachine};
    /// # use std::time::Duration;
    /// # fn example<M: StateMachine<Command = u64>>(replica: &Replica<M>) -> Result<(), ProposeError<M::Response>> {
    /// let pending = replica.submit(&5)?;
    /// pending.wait_until_ready(Duration::from_secs(10));
    /// let index = pending.index();
    /// let response = pending.wait(Duration::ZERO)?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Panics
    ///
    /// Panics if the state machine, or a closure that reads it, calls this.
    pub fn wait_until_ready(&self, timeout: Duration) -> bool {
        assert_outside();
        self.claim.wait(timeout);
        self.claim.is_ready()
    }

    /// Returns the [`Entry::index`](crate::Entry::index) of the command, for example to log it.
    /// Call this after [`wait_until_ready`](Self::wait_until_ready), or after
    /// `(&mut pending).await`.
    ///
    /// Each retry of a request gets an index of its own. The result is `None` while the command is
    /// in flight, if it was never proposed, or if this server caught up from a snapshot instead of
    /// applying the command itself.
    ///
    /// After [`Stopped`](ProposeError::Stopped), only the command at which `apply` panicked or
    /// failed has an index.
    pub fn index(&self) -> Option<u64> {
        self.claim.index()
    }

    fn result(&self) -> Option<Result<R, ProposeError<R>>> {
        if !self.claim.is_ready() {
            return None;
        }
        if let Some(outcome) = self.claim.outcome() {
            return Some(into_result(outcome));
        }
        match self.claim.refusal() {
            Some(refusal) => Some(Err(refusal.into())),
            None => Some(Err(ProposeError::Stopped)),
        }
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

/// The error returned when a command gets no response. `R` is the type of the response.
///
/// "Nothing was proposed" describes only this call. An earlier attempt with the same
/// [request id](crate::Replica::propose_once) may have been applied, or may still be.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError<R> {
    /// Too many commands are waiting for their responses, or the servers' logs are full and must
    /// wait for a slow snapshot to compact them. Nothing was proposed. Try again later.
    #[error("the server or the cluster is overloaded; nothing was proposed, so try again later")]
    Busy,
    /// A quorum of the voters responds, but too few of them have free disk space and working
    /// snapshots. Nothing was proposed, and another server would refuse the command too.
    ///
    /// Commands that [free space](crate::StateMachine::frees_space), reads, backups and membership
    /// changes still work. [`Replica::status`](crate::Replica::status) names the servers.
    #[error(
        "the cluster is low on space, and accepts only commands that free some; nothing was proposed"
    )]
    NoSpace,
    /// This server has [diverged](crate::ConditionKind::Diverged). Nothing was proposed. Use
    /// another server.
    #[error(
        "this server has diverged from the others; nothing was proposed, so use another server"
    )]
    Diverged,
    /// The command is too large. Nothing was proposed.
    #[error("the command has {size} bytes, and the limit is {limit}; nothing was proposed")]
    #[non_exhaustive]
    TooLarge {
        /// The size of the command in bytes.
        size: usize,
        /// The size limit of a command in bytes.
        limit: usize,
    },
    /// The command does not survive [encoding and decoding](crate::StateMachine#encoding). Nothing
    /// was proposed.
    #[error("the command does not survive encoding: {0}; nothing was proposed")]
    InvalidCommand(String),
    /// These servers are not known to run the version that the command
    /// [requires](crate::StateMachine::required_version). The command was not applied.
    ///
    /// If the command has a request id, the cluster remembers this outcome, so a delayed attempt
    /// with that id is not applied either. Use a new id to send the command after the upgrade.
    #[error("the command needs a later version of the program on {}; it was not applied", list(.0))]
    NotUpgraded(Vec<Pid>),
    /// The command was applied, but its response does not survive
    /// [encoding and decoding](crate::StateMachine#encoding).
    #[error("the command was applied, but its response does not survive encoding: {0}")]
    InvalidResponse(String),
    /// The request id belongs to another command, or to another [owner](crate::Replica::submit_as).
    /// This attempt was not applied, and no attempt with the same command and owner ever will be.
    #[error(
        "the request id belongs to another command or another caller, so this attempt was not applied; each command needs its own id"
    )]
    Reused,
    /// An earlier attempt with this request id was applied, but its response is gone. The cluster
    /// keeps a response for a day, or until the responses to later commands take 32 MiB.
    #[error("an earlier attempt with this request id was applied, but its response is gone")]
    AlreadyApplied,
    /// The request id is older than any id that the cluster remembers. This attempt was not
    /// applied, and no later attempt with this id will be. An earlier attempt may have been
    /// applied, so look at the state before you use a new id.
    #[error(
        "the request id has expired, but an earlier attempt may have been applied; look at the state before you use a new id"
    )]
    Expired,
    /// The request id is more than 2 s ahead of the [cluster's time](crate::Replica::cluster_time).
    /// This attempt did nothing. However, another attempt with this id may be applied once the
    /// cluster's time catches up, so the outcome is unknown.
    #[error(
        "the request id is ahead of the cluster's time, and another attempt may still be applied; correct the clock of \
         the client that created the id"
    )]
    WrongClock,
    /// The response did not arrive in time. The command is still in flight, and may yet be applied,
    /// but never twice. Call [`wait`](Pending::wait) on the contained handle to keep waiting, or
    /// drop it.
    #[error(
        "there is no response yet, but the command may still be applied; check that enough servers run, or see `Replica::status`"
    )]
    TimedOut(Pending<R>),
    /// The command was committed, but its response is gone. This server fell behind and caught up
    /// from a snapshot instead of applying the command, and a snapshot keeps only 16 MiB of
    /// responses for each server. The lost outcome may also have been an error such as
    /// `NotUpgraded`.
    #[error(
        "the command was committed, but its response is gone, since this server was far behind"
    )]
    ResponseLost,
    /// The server has stopped. The command may have been applied.
    /// [`Replica::status`](crate::Replica::status) says why.
    #[error("the server has stopped; the command may have been applied")]
    Stopped,
}

impl<R> ProposeError<R> {
    /// Returns whether the command was applied, may have been, or may still be. If not, it is safe
    /// to propose it again.
    ///
    /// With a [request id](crate::Replica::propose_once), `false` describes only this attempt. An
    /// earlier attempt may have been applied, so a retry must keep the id.
    ///
    /// ```
    /// use raft_replica::ProposeError;
    ///
    /// assert!(!ProposeError::<()>::Busy.may_have_been_applied());
    /// assert!(ProposeError::<()>::Stopped.may_have_been_applied());
    /// ```
    pub fn may_have_been_applied(&self) -> bool {
        match self {
            Self::Busy
            | Self::NoSpace
            | Self::Diverged
            | Self::TooLarge { .. }
            | Self::InvalidCommand(_)
            | Self::NotUpgraded(_)
            | Self::Reused => false,
            Self::InvalidResponse(_)
            | Self::AlreadyApplied
            | Self::TimedOut(_)
            | Self::ResponseLost
            | Self::Stopped => true,
            // This attempt did nothing, but another one with the same id may take effect. The
            // caller must not conclude that it can repeat the command under a new id.
            Self::Expired | Self::WrongClock => true,
        }
    }

    #[expect(clippy::needless_pass_by_value, reason = "this is an argument of `map_err`")]
    pub(super) fn invalid(error: CodecError) -> Self {
        Self::InvalidCommand(error.to_string())
    }
}

impl<R> From<Refusal> for ProposeError<R> {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Busy => Self::Busy,
            Refusal::NoSpace => Self::NoSpace,
            Refusal::Diverged => Self::Diverged,
        }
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
        Err(NoResponse::AlreadyApplied) => Err(ProposeError::AlreadyApplied),
        Err(NoResponse::Reused) => Err(ProposeError::Reused),
        Err(NoResponse::Expired) => Err(ProposeError::Expired),
        Err(NoResponse::WrongClock) => Err(ProposeError::WrongClock),
    }
}
