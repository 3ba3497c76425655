//! One call, and the rule by which it chooses a process to ask.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::deadline::{Deadline, QuestionId};
use super::peer::Peer;
use crate::id::{Incarnation, Pid};
use crate::message::{Envelope, Role};
use crate::no_answer::NoAnswer;
use crate::threads::clock::FOREVER;
use crate::time::Time;

pub(crate) type CallResult = Result<Envelope, NoAnswer>;

pub(super) type OnResult = Box<dyn FnOnce(CallResult) + Send>;

/// Identifies the calls that share one channel of results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SetId(pub(super) u64);

/// Identifies a call. The calls of a set are neighbours in this order, oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallId {
    /// `None` for `ask`.
    pub(super) set: Option<SetId>,
    pub(super) serial: u64,
}

pub(super) struct Call {
    /// The pids that the call may ask, in the order of preference.
    candidates: Box<[Pid]>,
    pub(super) msg: Bytes,
    /// When the call fails, however often it has repeated its question.
    pub(super) times_out_at: Time,
    /// The same time, as the questions carry it.
    deadline: Deadline,
    pub(super) state: State,
    /// The peer that was chosen last.
    asked: Option<Pid>,
    /// At most one process of each candidate, latest last.
    skipped: Vec<Skipped>,
    /// `None` once the call is abandoned.
    pub(super) on_result: Option<OnResult>,
}

/// Where an open call stands.
///
/// ```text
///              a candidate reads questions          there is space
///   Waiting ◄───────────────────────────────► Held ────────────────► UnderWay
///      ▲                                                                │
///      └────────────────────────────────────────────────────────────────┘
///                 the question has provably not run, and never will
/// ```
///
/// A call can end in each of these states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Waiting,
    /// The call queues for this peer, but can still turn to another.
    Held(Pid),
    /// The question has been put into its outbox.
    UnderWay(Attempt),
}

/// A question to one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Attempt {
    pub(super) peer: Pid,
    /// The only process that may receive the question.
    pub(super) process: Incarnation,
    pub(super) number: u32,
    /// Whether the question has left its outbox, and may have entered the inbox of `process`.
    pub(super) may_have_run: bool,
}

/// A process that could not take the question, and is not asked again.
struct Skipped {
    peer: Pid,
    process: Incarnation,
    /// The error for the case that no other candidate is left. `None` if it has declined the
    /// question, because its successor is then worth waiting for.
    error: Option<NoAnswer>,
}

/// What a call does next, unless its question is under way.
pub(super) enum Choice {
    Ask(Pid),
    Wait,
    Fail(NoAnswer),
}

impl Call {
    pub(super) fn new(
        candidates: &[Pid],
        msg: Bytes,
        timeout: Duration,
        on_result: OnResult,
        now: Time,
    ) -> Self {
        Self {
            candidates: candidates.into(),
            msg,
            times_out_at: now + timeout.min(FOREVER),
            deadline: Deadline::after(timeout, now),
            state: State::Waiting,
            asked: None,
            skipped: Vec::new(),
            on_result: Some(on_result),
        }
    }

    /// Chooses the first candidate whose process reads questions, and was not skipped. If there is
    /// none, the call waits, unless each candidate has an error for it.
    pub(super) fn choose(&self, id: CallId, own: Pid, peers: &BTreeMap<Pid, Peer>) -> Choice {
        let mut is_worth_waiting = false;
        let mut first_error = None;
        for &pid in &self.candidates {
            let Some(peer) = peers.get(&pid) else { continue };
            let skipped = self.skipped.iter().find(|skipped| skipped.peer == pid);
            let skipped = skipped.filter(|skipped| !peer.has_replaced(skipped.process));
            if skipped.is_none() && peer.reader().is_some() {
                return Choice::Ask(pid);
            }
            let error = skipped.and_then(|skipped| skipped.error.clone());
            match error.or_else(|| peer.error_for(pid, id)) {
                Some(error) => first_error = first_error.or(Some(error)),
                None => is_worth_waiting = true,
            }
        }
        if is_worth_waiting {
            return Choice::Wait;
        }
        // This may be the error of a peer that has been removed since.
        let last_error = self.skipped.iter().rev().find_map(|skipped| skipped.error.clone());
        let error = last_error.or(first_error);
        Choice::Fail(error.unwrap_or_else(|| NoAnswer::none_listed(own, &self.candidates)))
    }

    pub(super) fn hold(&mut self, peer: Pid) {
        self.asked = Some(peer);
        self.state = State::Held(peer);
    }

    pub(super) fn begin(&mut self, attempt: Attempt) {
        self.skipped.retain(|skipped| skipped.peer != attempt.peer);
        self.asked = Some(attempt.peer);
        self.state = State::UnderWay(attempt);
    }

    pub(super) fn attempt(&self) -> Option<Attempt> {
        match self.state {
            State::UnderWay(attempt) => Some(attempt),
            State::Waiting | State::Held(_) => None,
        }
    }

    /// Returns the envelope for an attempt.
    pub(super) fn question(&self, Attempt { peer, process, number, .. }: Attempt) -> Envelope {
        let id = QuestionId { number, deadline: self.deadline };
        let message = Envelope::to(peer, self.msg.clone()).with_id(id.to_msg_id());
        Envelope { role: Role::QUESTION, ..message.for_incarnation(process) }
    }

    pub(super) fn skip(&mut self, peer: Pid, process: Incarnation, error: Option<NoAnswer>) {
        self.skipped.retain(|skipped| skipped.peer != peer);
        self.skipped.push(Skipped { peer, process, error });
    }

    /// Returns the peer that an error names: the one that was chosen last, or else the preferred one.
    pub(super) fn awaited_peer(&self, peers: &BTreeMap<Pid, Peer>) -> Option<Pid> {
        self.asked.or_else(|| self.candidates.iter().copied().find(|pid| peers.contains_key(pid)))
    }

    pub(super) fn may_have_run(&self) -> bool {
        self.attempt().is_some_and(|attempt| attempt.may_have_run)
    }

    pub(super) fn conclude(self, result: CallResult) {
        if let Some(on_result) = self.on_result {
            on_result(result);
        }
    }
}

impl Attempt {
    /// Returns the error for a process that has gone.
    pub(super) fn peer_gone(self) -> NoAnswer {
        NoAnswer::PeerGone { pid: self.peer, diagnosis: None, may_have_run: self.may_have_run }
    }
}
