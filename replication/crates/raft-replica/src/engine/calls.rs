//! Tracks an operator's calls until they complete: membership changes, leadership transfers and
//! barriers.
//!
//! Each call gets exactly one reply, at the latest when it times out. This holds because only
//! [`Calls::poll`] removes a call, and it returns a reply for each call that it removes.

use std::sync::Arc;
use std::time::Duration;

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};

use super::membership::target;
use super::output::{CallError, CallId};
use super::packet::SetTarget;
use super::timer::Timer;
use crate::consensus::{Raft, ReadNumber};
use crate::id::{Index, MemberId};
use crate::machine::Sessions;
use crate::membership::{Membership, Servers};

#[derive(Clone, Debug)]
pub(crate) enum Call {
    Reconfigure(Servers),
    /// Sets the target (the list of servers that the cluster should have) to `servers`, like a
    /// compare-and-swap. The call fails if the current target is neither `base` nor `servers`.
    ReconfigureFrom {
        base: Servers,
        servers: Servers,
        until: ReconfigureUntil,
    },
    TransferLeadership(Pid),
    /// Waits until this server's commit index includes every command that had completed anywhere in
    /// the cluster when the call began. Unlike a linearizable read, a barrier does not wait for the
    /// state machine to apply those commands.
    Barrier,
}

/// Determines how long a request for a membership change waits before it returns. This affects only
/// the waiting: with either value, the cluster carries out the whole change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReconfigureUntil {
    /// Return as soon as the new server list is committed. Servers may still have to join or leave.
    Listed,
    /// Return only when the members of the cluster match the new server list.
    Complete,
}

#[derive(Debug)]
pub(super) struct Calls {
    /// How often a follower repeats its request to the leader.
    retry_interval: Duration,
    last: CallId,
    open: Vec<OpenCall>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// The call completed.
    Reply(CallId, Result<(), CallError>),
    TransferLeadership(MemberId),
    /// Handle this request for a new server list locally, because this server is the leader.
    SetTarget(SetTarget),
    /// Send this request for a new server list to the given member, which is the leader.
    AskLeader(MemberId, SetTarget),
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
    /// The call waits until the linearizable read with this number is confirmed. Each call begins
    /// with such a read, so that it sees all changes that were committed before it.
    Reading(ReadNumber),
    /// The leader has confirmed the call's initial read, and has returned the index stored here.
    /// The call waits until this server's commit index reaches that index.
    CatchingUp(Index),
    /// This server has caught up with all changes that were committed before the call. The call has
    /// not sent its request yet.
    Ready,
    /// The call is asking the leader to set a new target (server list). The request is based on the
    /// membership stored here, and succeeds only if no other membership has replaced that one in
    /// the meantime.
    Requested(Arc<Membership>),
    /// The new target is committed, or the leadership transfer was requested. The call waits for
    /// the change to complete.
    Accepted,
}

impl Calls {
    pub(super) fn new(retry_interval: Duration) -> Self {
        Self { retry_interval, last: CallId::default(), open: Vec::new() }
    }

    pub(super) fn begin(&mut self, call: Call, timeout: Duration, read: ReadNumber) -> CallId {
        self.last.0 += 1;
        self.open.push(OpenCall {
            id: self.last,
            call,
            stage: Stage::Reading(read),
            deadline: Timer::after(timeout),
            retry: Timer::default(),
        });
        self.last
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        for open in &mut self.open {
            open.deadline.tick(elapsed);
            open.retry.tick(elapsed);
        }
    }

    /// Advances all open calls, and returns the actions that the engine must take for them:
    /// requests to make, and replies to deliver for the calls that have completed or timed out.
    pub(super) fn poll(
        &mut self,
        raft: &Raft,
        sessions: &Sessions,
        leader: Option<Pid>,
    ) -> Vec<Decision> {
        let mut decisions = Vec::new();
        self.open.retain_mut(|open| {
            open.catch_up(raft);
            if let Some(successor) = open.poll_transfer(raft) {
                decisions.push(Decision::TransferLeadership(successor));
            }
            if let Some(result) = open.poll_result(raft, sessions, leader) {
                decisions.push(Decision::Reply(open.id, result));
                return false;
            }
            if let Some(request) = open.poll_request(raft, self.retry_interval) {
                decisions.push(request);
            }
            if open.deadline.has_expired() {
                decisions.push(Decision::Reply(open.id, Err(CallError::TimedOut)));
                return false;
            }
            true
        });
        decisions
    }
}

impl OpenCall {
    /// Advances the call through its initial linearizable read, up to the stage `Ready`.
    fn catch_up(&mut self, raft: &Raft) {
        let confirmed = raft.confirmed_read();
        if matches!(self.stage, Stage::Reading(read) if read <= confirmed.number) {
            self.stage = Stage::CatchingUp(confirmed.index);
        }
        if matches!(self.stage, Stage::CatchingUp(index) if index <= raft.commit()) {
            self.stage = Stage::Ready;
        }
    }

    /// Returns the member that should become the leader, if this call is a leadership transfer and
    /// has reached the stage `Ready`. Each call attempts the transfer only once. The leader accepts
    /// no commands during a transfer, so repeated attempts would block the cluster's writes.
    fn poll_transfer(&mut self, raft: &Raft) -> Option<MemberId> {
        let Call::TransferLeadership(to) = self.call else { return None };
        let Stage::Ready = self.stage else { return None };
        self.stage = Stage::Accepted;
        raft.log().membership().member_at(to)
    }

    fn poll_result(
        &mut self,
        raft: &Raft,
        sessions: &Sessions,
        leader: Option<Pid>,
    ) -> Option<Result<(), CallError>> {
        if let Stage::Reading(_) | Stage::CatchingUp(_) = self.stage {
            return None;
        }
        match &self.call {
            Call::Barrier => Some(Ok(())),
            Call::TransferLeadership(to) => (leader == Some(*to)).then_some(Ok(())),
            Call::Reconfigure(servers) => self.reconfigure(&servers.clone(), raft, sessions),
            Call::ReconfigureFrom { base, servers, until } => {
                let target = &raft.committed_membership().target;
                if target == servers && *until == ReconfigureUntil::Listed {
                    return Some(Ok(()));
                }
                // Compare the current target (the server list) with `base` only until this call has
                // made its first request. If another call changes the target after that,
                // `reconfigure` detects the change and fails this call.
                let is_first = matches!(self.stage, Stage::Ready);
                if is_first && target != base && target != servers {
                    return Some(Err(CallError::ListChanged));
                }
                self.reconfigure(&servers.clone(), raft, sessions)
            }
        }
    }

    /// Advances a call that sets the target, which is the list of servers that the cluster should
    /// have. The call's request names the current version of the membership, and the leader accepts
    /// the request only if that version is still current. Returns the call's result once the
    /// members match the target or the call has failed, and `None` until then.
    fn reconfigure(
        &mut self,
        servers: &Servers,
        raft: &Raft,
        sessions: &Sessions,
    ) -> Option<Result<(), CallError>> {
        let current = raft.committed_membership();
        match &self.stage {
            Stage::Requested(base) if base.version == current.version => None,
            Stage::Requested(_) | Stage::Accepted if current.target == *servers => {
                self.stage = Stage::Accepted;
                is_complete(current, raft.id()).then_some(Ok(()))
            }
            Stage::Requested(base) if base.target != current.target => {
                Some(Err(CallError::Superseded))
            }
            Stage::Accepted => Some(Err(CallError::Superseded)),
            // Make the first request, or replace an outdated request. A request names the version
            // of the membership that it is based on. It becomes outdated if the version increases
            // while the target stays the same, for example because the leader has just promoted a
            // learner as part of an earlier change.
            _ => {
                if let Err(refusal) = target::check(current, sessions, servers) {
                    return Some(Err(refusal));
                }
                self.stage = Stage::Requested(Arc::clone(current));
                self.retry = Timer::default();
                None
            }
        }
    }

    /// Returns the request for a new target (server list), if it is time to send that request.
    /// Requests can be lost, so the call repeats its request until a new membership is committed.
    fn poll_request(&mut self, raft: &Raft, retry_interval: Duration) -> Option<Decision> {
        let Stage::Requested(base) = &self.stage else { return None };
        let (Call::Reconfigure(servers) | Call::ReconfigureFrom { servers, .. }) = &self.call
        else {
            return None;
        };
        let request = SetTarget { replaces: base.version, servers: servers.clone() };
        if raft.is_leader() {
            return Some(Decision::SetTarget(request));
        }
        if !self.retry.fire(retry_interval) {
            return None;
        }
        Some(Decision::AskLeader(raft.leader()?, request))
    }
}

/// Returns whether a membership change is complete from the point of view of this server, whose
/// member id is `own`.
fn is_complete(current: &Membership, own: MemberId) -> bool {
    let is_tidy = current.leaving.is_empty() && current.former_keys.is_empty();
    // A change normally ends with a cleanup entry that clears `leaving` and `former_keys`. A leader
    // that has removed itself from the cluster never receives that entry, so it must not wait for
    // the cleanup.
    let is_removed = current.removed.contains(&own);
    current.has_reached_target() && (is_tidy || is_removed)
}

#[cfg(test)]
impl Calls {
    /// Checks that no call was lost or has outlived its timeout. `replies` is the number of calls
    /// that have received their reply.
    pub(super) fn check_invariants(&self, replies: usize) {
        assert_eq!((replies + self.open.len()) as u64, self.last.0, "a call ended without a reply");
        for open in &self.open {
            assert!(!open.deadline.has_expired(), "{open:?} outlives its timeout");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::{flush, leader};
    use crate::membership::tests::{servers, voters};
    use crate::timestamp::Timestamp;

    const SECOND: Duration = Duration::from_secs(1);
    const FIRST: CallId = CallId(1);

    /// The only voter of a cluster, with one open call.
    struct Server {
        raft: Raft,
        calls: Calls,
    }

    impl Server {
        fn calling(call: Call) -> Self {
            let mut raft = leader(voters(&[1]));
            let mut calls = Calls::new(SECOND);
            calls.begin(call, SECOND, raft.read_index());
            Self { raft, calls }
        }

        fn poll(&mut self) -> Vec<Decision> {
            self.calls.poll(&self.raft, &Sessions::default(), Some(Pid::new(1)))
        }

        fn confirm_read_and_poll(&mut self) -> Vec<Decision> {
            flush(&mut self.raft);
            self.poll()
        }

        fn commit_target(&mut self, pids: &[u32]) {
            let next = target::with_target(self.raft.log().membership(), servers(pids));
            self.raft.change_membership(next, Timestamp(0)).unwrap();
            flush(&mut self.raft);
        }
    }

    fn set_target(replaces: u64, pids: &[u32]) -> Decision {
        Decision::SetTarget(SetTarget { replaces, servers: servers(pids) })
    }

    #[test]
    fn a_call_waits_for_its_read() {
        let mut server = Server::calling(Call::Barrier);
        assert_eq!(server.poll(), []);
        assert_eq!(server.confirm_read_and_poll(), [Decision::Reply(FIRST, Ok(()))]);
        assert_eq!(server.poll(), []);
    }

    #[test]
    fn a_call_without_a_result_times_out() {
        let mut server = Server::calling(Call::Barrier);
        server.calls.tick(SECOND);
        assert_eq!(server.poll(), [Decision::Reply(FIRST, Err(CallError::TimedOut))]);
    }

    #[test]
    fn a_target_is_requested_until_it_is_committed() {
        let mut server = Server::calling(Call::Reconfigure(servers(&[1, 2])));
        assert_eq!(server.confirm_read_and_poll(), [set_target(0, &[1, 2])]);
        assert_eq!(server.poll(), [set_target(0, &[1, 2])]);
        server.commit_target(&[1, 2]);
        assert_eq!(server.poll(), [], "server 2 has not joined yet");
    }

    #[test]
    fn another_target_supersedes_a_request() {
        let mut server = Server::calling(Call::Reconfigure(servers(&[1, 2])));
        server.confirm_read_and_poll();
        server.commit_target(&[1, 3]);
        assert_eq!(server.poll(), [Decision::Reply(FIRST, Err(CallError::Superseded))]);
    }

    #[test]
    fn a_request_is_renewed_if_only_the_version_has_changed() {
        let mut server = Server::calling(Call::Reconfigure(servers(&[1, 2])));
        server.confirm_read_and_poll();
        server.commit_target(&[1]);
        assert_eq!(server.poll(), [set_target(1, &[1, 2])]);
    }

    #[test]
    fn a_change_from_an_outdated_list_requests_nothing() {
        let call = Call::ReconfigureFrom {
            base: servers(&[1, 3]),
            servers: servers(&[1, 2]),
            until: ReconfigureUntil::Complete,
        };
        let decisions = Server::calling(call).confirm_read_and_poll();
        assert_eq!(decisions, [Decision::Reply(FIRST, Err(CallError::ListChanged))]);
    }
}
