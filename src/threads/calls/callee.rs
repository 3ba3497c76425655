//! What the table of calls knows about one peer: which process reads questions, and the questions
//! that are open.

use std::collections::BTreeMap;
use std::time::Duration;

use crossbeam_channel::Sender;
use rustc_hash::FxHashMap;

use super::id::{CallId, CallPriority, CallSetId};
use crate::diagnosis::PeerCondition;
use crate::event::ReturnReason;
use crate::id::{Incarnation, Pid};
use crate::message::Envelope;
use crate::no_answer::NoAnswer;

pub(super) type Callees = BTreeMap<Pid, Callee>;

/// What the failure detector has last reported of a peer.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum CalleeStatus {
    /// The peer has not been heard since it was added, but does not count as absent yet.
    #[default]
    Unknown,
    Up(Incarnation),
    Away,
    /// The peer has finished, so it sends no more answers.
    Finished,
}

#[derive(Default)]
pub(super) struct Callee {
    pub(super) status: CalleeStatus,
    /// Identifies the latest period in which the peer has been up. The value changes each time that
    /// the peer comes up, even if its process is still the same.
    pub(super) session: u64,
    /// The peer's process that is known to hear this server. Only this process gets questions,
    /// because a process that has not heard this server could stop without sending it a last
    /// acknowledgement. This server would then not know which questions were unread, and so could
    /// not safely ask them again.
    pub(super) confirmed: Option<Incarnation>,
    /// The peer's last process that has stopped taking questions because it drains or shuts down.
    /// The process may still be up, to send its last answers.
    pub(super) stopped: Option<Incarnation>,
    /// The most recent process of the peer to close its inbox for a reason other than a shutdown,
    /// for example because its application called `finish`.
    pub(super) closed: Option<Incarnation>,
    /// Set when a process of the peer closes its inbox or leaves for good, so that no restart is
    /// expected. Holds that process, and the newest `CallId::serial` at that time. The calls up to
    /// that serial number were started earlier, and no longer wait for this peer. The field is
    /// cleared when the peer comes up again.
    pub(super) final_process: Option<(Incarnation, u64)>,
    /// How long the peer has been absent during a drain without a fixed deadline. The peer counts
    /// as absent while it is not ready for questions, or is listed in `CallTable::unresponsive`.
    /// Calls stop waiting for the peer once this time reaches `PEER_RESTART_TIME`.
    pub(super) absent_for: Duration,
    pub(super) in_flight: InFlightQuestions,
}

impl Callee {
    /// Returns the process that gets new questions, or `None` if they have to wait.
    pub(super) fn ready_process(&self) -> Option<Incarnation> {
        self.open_process().filter(|process| self.confirmed == Some(*process))
    }

    /// Returns whether the peer takes questions, or may do so as soon as the link is established.
    pub(super) fn is_ready_or_connecting(&self) -> bool {
        self.status == CalleeStatus::Unknown || self.open_process().is_some()
    }

    /// Returns the process that is up, unless it has stopped reading.
    fn open_process(&self) -> Option<Incarnation> {
        let CalleeStatus::Up(process) = self.status else { return None };
        let has_stopped_reading = [self.stopped, self.closed].contains(&Some(process));
        (!has_stopped_reading).then_some(process)
    }

    /// Returns the error for a call that should not wait for this peer, because the peer has left
    /// for good or has closed its inbox. Returns `None` if the peer is merely away. Call this only
    /// for a peer that cannot take the question now.
    pub(super) fn error_for(&self, pid: Pid, call: CallId) -> Option<NoAnswer> {
        if self.final_process.is_some_and(|(_, serial)| call.serial <= serial) {
            return Some(NoAnswer::PeerGone { pid, diagnosis: None, may_have_run: false });
        }
        let is_closed =
            self.closed.map(CalleeStatus::Up) == Some(self.status) && self.closed != self.stopped;
        let reason = ReturnReason::InboxClosed;
        is_closed.then_some(NoAnswer::Returned { pid, reason, may_have_run: false })
    }

    /// Returns the condition to name in the error of a call, if the peer has finished, drains or
    /// shuts down. Otherwise returns `None`.
    pub(super) fn condition(&self) -> Option<PeerCondition> {
        match self.status {
            CalleeStatus::Finished => Some(PeerCondition::CannotAnswer),
            CalleeStatus::Up(process) if self.stopped == Some(process) => {
                Some(PeerCondition::Draining)
            }
            _ => None,
        }
    }

    /// Returns whether the peer is up with a process other than `process`.
    pub(super) fn has_replaced(&self, process: Incarnation) -> bool {
        matches!(self.status, CalleeStatus::Up(current) if current != process)
    }
}

/// The questions to one peer that have entered their outbox, and are still open.
#[derive(Default)]
pub(super) struct InFlightQuestions {
    /// The call of each open question, by the question's number. This server chooses the numbers
    /// itself, so a cheap hash function is safe.
    by_number: FxHashMap<u32, CallId>,
    /// How many of the open questions belong to the calls of a set, rather than to `ask`.
    of_sets: usize,
    /// The outbox for the questions to this peer. It is opened for the first question.
    outbox: Option<Sender<Envelope>>,
}

/// How many questions each peer may have open.
#[derive(Clone, Copy)]
pub(super) struct QuestionLimits {
    /// The maximum number of open questions that belong to sets. Questions of `ask` do not count.
    pub(super) max_in_flight: usize,
    /// The maximum number of questions in the outbox for the peer, from `ask` and from sets.
    pub(super) outbox: usize,
}

impl QuestionLimits {
    pub(super) fn admits(self, peers: &Callees, pid: Pid, call: CallPriority) -> bool {
        let Some(Callee { in_flight, .. }) = peers.get(&pid) else { return false };
        // Check the length of the outbox itself, because a question stays in the outbox even after
        // its call has ended.
        let is_full = in_flight.outbox.as_ref().is_some_and(|outbox| outbox.len() >= self.outbox);
        !is_full && (!call.has_set || in_flight.of_sets < self.max_in_flight)
    }
}

/// A question that is ready to be sent, together with an outbox that has space for it.
#[must_use]
pub(super) struct AdmittedQuestion {
    pub(super) outbox: Sender<Envelope>,
    pub(super) question: Envelope,
}

impl AdmittedQuestion {
    pub(super) fn send(self) {
        // Sending fails only if this server is ending or has failed. The error can be ignored,
        // because all open calls, including this one, are then about to fail.
        let _ = self.outbox.send(self.question);
    }
}

impl InFlightQuestions {
    pub(super) fn call(&self, number: u32) -> Option<CallId> {
        self.by_number.get(&number).copied()
    }

    /// Returns the calls, oldest first.
    pub(super) fn calls(&self) -> Vec<CallId> {
        let mut calls: Vec<_> = self.by_number.values().copied().collect();
        calls.sort_unstable_by_key(|call| call.serial);
        calls
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_number.is_empty()
    }

    /// Adds a question, and returns the outbox for it.
    pub(super) fn insert(
        &mut self,
        call: CallId,
        number: u32,
        open_outbox: impl FnOnce() -> Sender<Envelope>,
    ) -> Sender<Envelope> {
        self.by_number.insert(number, call);
        self.of_sets += usize::from(call.set != CallSetId::NONE);
        self.outbox.get_or_insert_with(open_outbox).clone()
    }

    pub(super) fn remove(&mut self, number: u32) {
        if self.by_number.remove(&number).is_some_and(|call| call.set != CallSetId::NONE) {
            self.of_sets -= 1;
        }
    }
}
