//! One call, and the rule by which it chooses a process to ask.

use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

use super::callee::{Callee, Callees};
use super::deadline::{QuestionDeadline, QuestionId};
use super::id::{CallId, CallSetId};
use crate::diagnosis::PeerCondition;
use crate::id::{Incarnation, Pid};
use crate::message::{Envelope, EnvelopeRole};
use crate::no_answer::NoAnswer;
use crate::threads::stop::drain::PEER_RESTART_TIME;
use crate::threads::timing::clock::FOREVER;
use crate::time::Time;

pub(crate) type CallResult = Result<Envelope, NoAnswer>;

pub(super) type OnResult = Box<dyn FnOnce(CallResult) + Send>;

/// An open call. A call is either waiting or in flight, and can end in both states:
///
/// ```text
///              a candidate is ready, and has capacity
///   waiting ───────────────────────────────────────────► in flight
///           ◄───────────────────────────────────────────
///            the question has provably not run, and never will
/// ```
pub(super) struct Call {
    pub(super) route: CallRoute,
    pub(super) msg: Bytes,
    /// When the call times out. Repeating the question does not extend this time.
    pub(super) times_out_at: Time,
    /// The same time as `times_out_at`, encoded for the `msg_id` of the call's questions.
    deadline: QuestionDeadline,
    /// The question in flight, or `None` while the call waits in the backlog.
    pub(super) attempt: Option<CallAttempt>,
    /// The peer that was asked last.
    asked: Option<Pid>,
    /// The closure that gets the result, or `None` once the call is abandoned.
    pub(super) on_result: Option<OnResult>,
}

/// A question to one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CallAttempt {
    pub(super) peer: Pid,
    /// The only process that may receive the question.
    pub(super) process: Incarnation,
    pub(super) number: u32,
    /// Whether the question has left its outbox, and may have entered the inbox of `process`.
    pub(super) may_have_run: bool,
}

/// What a call does if none of its candidates takes questions, but one may do so later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum OnAbsence {
    Wait,
    /// The call fails at once, unless a candidate is still [connecting](CallRoute::is_connecting).
    /// In that case, the call waits for the candidate.
    Fail,
}

/// The peers that a call may ask. Calls with equal routes choose the same peer, so they wait in one
/// queue.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct CallRoute {
    /// The peers to ask, in order of preference. Most calls have few candidates, so the `SmallVec`
    /// saves an allocation.
    candidates: SmallVec<Pid, 4>,
    /// The processes that could not take the question, in the order in which they were skipped. The
    /// list holds at most one process of each candidate.
    skipped: Vec<SkippedProcess>,
    pub(super) on_absence: OnAbsence,
    /// Whether the call belongs to a set, rather than to `ask`. This field gives the two kinds of
    /// calls different routes, and so different queues. In a shared queue, a call of `ask` would go
    /// ahead of older calls, and the head would no longer be the queue's oldest call.
    has_set: bool,
}

/// A process that could not take the question.
#[derive(Clone, PartialEq, Eq, Hash)]
struct SkippedProcess {
    peer: Pid,
    process: Incarnation,
    /// Why the question failed at this process. The call can fail with this error if no other
    /// candidate is left.
    ///
    /// `None` means that the process has declined the question. The call never asks that process
    /// again, but may wait for the peer's next process.
    error: Option<NoAnswer>,
    /// The [`Callee::session`] in which the process was skipped. A failure of the link may have
    /// caused `error`, so the error no longer applies once the peer has come up again.
    session: u64,
}

impl Call {
    pub(super) fn new(
        route: CallRoute,
        msg: Bytes,
        timeout: Duration,
        on_result: OnResult,
        now: Time,
    ) -> Self {
        Self {
            route,
            msg,
            times_out_at: now + timeout.min(FOREVER),
            deadline: QuestionDeadline::after(timeout, now),
            attempt: None,
            asked: None,
            on_result: Some(on_result),
        }
    }

    /// Records that `attempt` is in flight, and returns the question to send for it.
    pub(super) fn begin(&mut self, attempt: CallAttempt) -> Envelope {
        self.route.skipped.retain(|skipped| skipped.peer != attempt.peer);
        self.asked = Some(attempt.peer);
        self.attempt = Some(attempt);
        let id = QuestionId { number: attempt.number, deadline: self.deadline };
        let message = Envelope::to(attempt.peer, self.msg.clone()).with_id(id.to_msg_id());
        Envelope { role: EnvelopeRole::QUESTION, ..message.for_incarnation(attempt.process) }
    }

    /// Returns the peer to name in an error about this call. In order of preference, that is the
    /// peer that has the question, the peer that will get it, or a peer that is still worth waiting
    /// for. Among the peers worth waiting for, the one that was asked last comes first. If no peer
    /// qualifies, returns the one that was asked last, if any.
    pub(super) fn awaited_peer(&self, peers: &Callees) -> Option<Pid> {
        if let Some(attempt) = self.attempt {
            return Some(attempt.peer);
        }
        let mut candidates = self.asked.iter().chain(&self.route.candidates).copied();
        let awaited = candidates.find(|pid| self.route.waits_for(*pid, peers));
        self.route.target(peers).or(awaited).or(self.asked)
    }

    pub(super) fn may_have_run(&self) -> bool {
        self.attempt.is_some_and(|attempt| attempt.may_have_run)
    }

    pub(super) fn conclude(self, result: CallResult) {
        if let Some(on_result) = self.on_result {
            on_result(result);
        }
    }
}

impl CallRoute {
    pub(super) fn new(set: CallSetId, candidates: &[Pid], on_absence: OnAbsence) -> Self {
        let has_set = set != CallSetId::NONE;
        Self { candidates: candidates.into(), skipped: Vec::new(), on_absence, has_set }
    }

    /// Returns the first candidate that is ready for questions, and was not skipped.
    pub(super) fn target(&self, peers: &Callees) -> Option<Pid> {
        self.find(peers, |peer| peer.ready_process().is_some())
    }

    /// Returns whether the link to any candidate that was not skipped is still being established.
    /// Call this only if `target` has found no ready candidate.
    pub(super) fn is_connecting(&self, peers: &Callees) -> bool {
        self.find(peers, Callee::is_ready_or_connecting).is_some()
    }

    fn find(&self, peers: &Callees, is_wanted: impl Fn(&Callee) -> bool) -> Option<Pid> {
        self.candidates.iter().copied().find(|pid| {
            peers.get(pid).is_some_and(|peer| is_wanted(peer) && self.skipped(*pid, peer).is_none())
        })
    }

    /// Returns whether the call may wait for the candidate `pid`. It may not if the candidate is
    /// not a peer of this server, or if the question has already failed there with an error.
    fn waits_for(&self, pid: Pid, peers: &Callees) -> bool {
        let Some(peer) = peers.get(&pid) else { return false };
        self.skipped(pid, peer).is_none_or(|skipped| skipped.error.is_none())
    }

    /// Returns whether any candidate is still worth waiting for. While this server drains without a
    /// fixed deadline, calls give up on a candidate that has been absent for `PEER_RESTART_TIME`.
    pub(super) fn expects_candidate(&self, peers: &Callees) -> bool {
        let mut awaited = self.candidates.iter().filter(|pid| self.waits_for(**pid, peers));
        awaited.any(|pid| peers.get(pid).is_some_and(|peer| peer.absent_for < PEER_RESTART_TIME))
    }

    /// Returns the error for a call that has no ready candidate, or `None` if any candidate is
    /// still worth waiting for.
    pub(super) fn error(&self, call: CallId, own: Pid, peers: &Callees) -> Option<NoAnswer> {
        let mut first_error = None;
        for &pid in &self.candidates {
            let Some(peer) = peers.get(&pid) else { continue };
            let error = self.skipped(pid, peer).and_then(|skipped| skipped.error.clone());
            first_error.get_or_insert(error.or_else(|| peer.error_for(pid, call))?);
        }
        // No candidate is worth waiting for. If a question of this call has failed, report the
        // latest such error, even if that peer has since been removed from the configuration.
        let last_error = self.skipped.iter().rev().find_map(|skipped| skipped.error.clone());
        last_error.or(first_error).or_else(|| Some(NoAnswer::none_listed(own, &self.candidates)))
    }

    /// Returns why the peer `pid` does not take this call's question: it has finished, is stopping,
    /// or has declined the question. Returns `None` if none of these applies.
    pub(super) fn condition(&self, pid: Pid, peers: &Callees) -> Option<PeerCondition> {
        let peer = peers.get(&pid)?;
        let has_declined = self.skipped(pid, peer).is_some_and(|skipped| skipped.error.is_none());
        peer.condition().or(has_declined.then_some(PeerCondition::Declined))
    }

    pub(super) fn skip(&mut self, attempt: CallAttempt, error: Option<NoAnswer>, session: u64) {
        self.skipped.push(SkippedProcess {
            peer: attempt.peer,
            process: attempt.process,
            error,
            session,
        });
    }

    fn skipped(&self, pid: Pid, peer: &Callee) -> Option<&SkippedProcess> {
        let skipped = self.skipped.iter().find(|skipped| skipped.peer == pid)?;
        let is_forgiven = skipped.error.is_some() && skipped.session != peer.session;
        (!is_forgiven && !peer.has_replaced(skipped.process)).then_some(skipped)
    }
}

impl CallAttempt {
    /// Returns the error with which the call fails if the process that it asked has gone.
    pub(super) fn peer_gone(self) -> NoAnswer {
        NoAnswer::PeerGone { pid: self.peer, diagnosis: None, may_have_run: self.may_have_run }
    }
}
