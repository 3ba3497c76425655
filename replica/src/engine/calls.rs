//! The calls of an operator, until they have a result.

use std::sync::Arc;
use std::time::Duration;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use super::context::Context;
use super::membership::{handle_set_target, target};
use super::packet::{Content, SetTarget};
use super::timer::Timer;
use crate::consensus::{ConfirmedRead, ReadNumber};
use crate::id::Index;
use crate::membership::{Membership, Servers};
use crate::status::ReconfigureError;

#[derive(Clone, Debug)]
pub(crate) enum Call {
    Reconfigure(Servers),
    /// Sets the target to `servers` only if it is `base`, or if it is `servers` already.
    ReconfigureFrom {
        base: Servers,
        servers: Servers,
        until: Until,
    },
    TransferLeadership(Pid),
    /// Waits until this server has committed every answered command. A read would also wait for the state machine.
    Barrier,
}

/// When a membership change returns. The cluster completes it in both cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Until {
    /// The new list is committed.
    Listed,
    /// The members are as listed.
    Complete,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallId(u64);

/// Calls other than a reconfiguration can only time out.
pub(crate) type CallError = ReconfigureError;

#[derive(Debug, Default)]
pub(super) struct Calls {
    last: CallId,
    open: Vec<OpenCall>,
}

#[derive(Debug)]
struct OpenCall {
    id: CallId,
    call: Call,
    stage: Stage,
    deadline: Timer,
    retry: Timer,
}

#[derive(Debug)]
enum Stage {
    /// Waits for the linearizable read with this number, so that the call sees all earlier changes.
    Reading(ReadNumber),
    /// Waits until this read index is committed.
    CatchingUp(Index),
    /// The request to the leader is based on this membership.
    Requested(Arc<Membership>),
    /// The leader works on the call.
    Accepted,
}

impl Calls {
    pub(super) fn begin(&mut self, call: Call, timeout: Duration, read: ReadNumber) -> CallId {
        self.last.0 += 1;
        let (id, stage) = (self.last, Stage::Reading(read));
        let (deadline, retry) = (Timer::after(timeout), Timer::default());
        self.open.push(OpenCall { id, call, stage, deadline, retry });
        id
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        for open in &mut self.open {
            open.deadline.tick(elapsed);
            open.retry.tick(elapsed);
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context) {
        self.open.retain_mut(|open| {
            let timed_out = open.deadline.has_expired().then_some(Err(CallError::TimedOut));
            let result = open.poll(cx).or(timed_out);
            cx.output.replies.extend(result.map(|result| (open.id, result)));
            result.is_none()
        });
    }
}

impl OpenCall {
    fn poll(&mut self, cx: &mut Context) -> Option<Result<(), CallError>> {
        let ConfirmedRead { number: confirmed, index } = cx.raft.confirmed_read();
        if matches!(self.stage, Stage::Reading(read) if read <= confirmed) {
            self.stage = Stage::CatchingUp(index);
        }
        match (&self.stage, &self.call) {
            (Stage::Reading(_), _) => None,
            (Stage::CatchingUp(index), _) if cx.raft.commit() < *index => None,
            (_, Call::Barrier) => Some(Ok(())),
            (_, Call::TransferLeadership(to)) => self.transfer_leadership(*to, cx),
            (_, Call::Reconfigure(servers)) => self.reconfigure(servers.clone(), cx),
            (_, Call::ReconfigureFrom { base, servers, until }) => {
                let target = &cx.raft.committed_membership().target;
                if target == servers && *until == Until::Listed {
                    return Some(Ok(()));
                }
                // Only the first request needs this check. `reconfigure` gives up if the target changes after that.
                let is_first = matches!(self.stage, Stage::CatchingUp(_));
                if is_first && target != base && target != servers {
                    return Some(Err(CallError::ListChanged));
                }
                self.reconfigure(servers.clone(), cx)
            }
        }
    }

    /// Asks only once, since the leader accepts no commands during a transfer.
    fn transfer_leadership(&mut self, to: Pid, cx: &mut Context) -> Option<Result<(), CallError>> {
        if let Stage::CatchingUp(_) = std::mem::replace(&mut self.stage, Stage::Accepted) {
            cx.raft.transfer_leadership(cx.raft.log().membership().member_at(to)?);
        }
        (cx.leader() == Some(to)).then_some(Ok(()))
    }

    /// Sets the target by compare-and-swap on the version of the membership, and waits until it is reached.
    fn reconfigure(&mut self, servers: Servers, cx: &mut Context) -> Option<Result<(), CallError>> {
        let current = Arc::clone(cx.raft.committed_membership());
        match &self.stage {
            Stage::Requested(base) if base.version == current.version => {}
            Stage::Requested(_) | Stage::Accepted if current.target == servers => {
                self.stage = Stage::Accepted;
                // A leader that has removed itself does not see the last step.
                let has_ended = current.leaving.is_empty() && current.former_keys.is_empty()
                    || current.removed.contains(&cx.raft.id());
                return (current.has_reached_target() && has_ended).then_some(Ok(()));
            }
            Stage::Requested(base) if base.target != current.target => {
                return Some(Err(CallError::Superseded));
            }
            Stage::Accepted => return Some(Err(CallError::Superseded)),
            // If a step of an earlier change came first, the old request can no longer succeed.
            _ => {
                if let Err(refusal) = target::check(&current, cx.applying.sessions(), &servers) {
                    return Some(Err(refusal));
                }
                (self.stage, self.retry) =
                    (Stage::Requested(Arc::clone(&current)), Timer::default());
            }
        }
        let request = SetTarget { replaces: current.version, servers };
        if cx.raft.is_leader() {
            handle_set_target(request, cx);
        } else if self.retry.fire(cx.settings.heartbeat_interval()) {
            cx.router.send(cx.raft.leader()?, Content::SetTarget(request));
        }
        None
    }
}
