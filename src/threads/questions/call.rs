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
    /// `None` while the call waits for a process that can take its question.
    pub(super) attempt: Option<Attempt>,
    /// The peer of the latest attempt.
    asked: Option<Pid>,
    /// At most one process of each candidate, latest last.
    skipped: Vec<Skipped>,
    on_result: Box<dyn FnOnce(CallResult) + Send>,
}

/// A question to one process.
#[derive(Clone, Copy, Debug)]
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
    /// The error for the case that no other candidate is left. `None` if the peer's next process is
    /// worth waiting for.
    error: Option<NoAnswer>,
}

/// What a call without an attempt does next.
pub(super) enum Choice {
    Ask { peer: Pid, process: Incarnation },
    Wait,
    Fail(NoAnswer),
}

impl Call {
    pub(super) fn new(
        candidates: &[Pid],
        msg: Bytes,
        timeout: Duration,
        on_result: Box<dyn FnOnce(CallResult) + Send>,
        now: Time,
    ) -> Self {
        Self {
            candidates: candidates.into(),
            msg,
            times_out_at: now + timeout.min(FOREVER),
            deadline: Deadline::after(timeout, now),
            attempt: None,
            asked: None,
            skipped: Vec::new(),
            on_result,
        }
    }

    /// Chooses the first candidate whose process reads questions, and was not skipped. If there is
    /// none, the call waits, unless each candidate has given it an error.
    pub(super) fn choose(&self, own: Pid, peers: &BTreeMap<Pid, Peer>) -> Choice {
        let mut is_worth_waiting = false;
        for &pid in &self.candidates {
            let Some(peer) = peers.get(&pid) else { continue };
            if let Some(process) = peer.reader().filter(|process| !self.skips(pid, *process)) {
                return Choice::Ask { peer: pid, process };
            }
            let is_final = |skipped: &Skipped| {
                skipped.peer == pid
                    && skipped.error.is_some()
                    && !peer.has_replaced(skipped.process)
            };
            is_worth_waiting |= !self.skipped.iter().any(is_final);
        }
        if is_worth_waiting {
            return Choice::Wait;
        }
        let last_error = self.skipped.iter().rev().find_map(|skipped| skipped.error.clone());
        Choice::Fail(last_error.unwrap_or_else(|| NoAnswer::none_listed(own, &self.candidates)))
    }

    pub(super) fn begin(&mut self, attempt: Attempt) {
        self.skipped.retain(|skipped| skipped.peer != attempt.peer);
        self.asked = Some(attempt.peer);
        self.attempt = Some(attempt);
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

    pub(super) fn skips(&self, peer: Pid, process: Incarnation) -> bool {
        self.skipped.iter().any(|skipped| (skipped.peer, skipped.process) == (peer, process))
    }

    pub(super) fn may_ask(&self, peer: Pid) -> bool {
        self.candidates.contains(&peer)
    }

    /// Returns the peer that an error names: the one that was asked last, or else the preferred one.
    pub(super) fn awaited_peer(&self, peers: &BTreeMap<Pid, Peer>) -> Option<Pid> {
        self.asked.or_else(|| self.candidates.iter().copied().find(|pid| peers.contains_key(pid)))
    }

    pub(super) fn may_have_run(&self) -> bool {
        self.attempt.is_some_and(|attempt| attempt.may_have_run)
    }

    pub(super) fn conclude(self, result: CallResult) {
        (self.on_result)(result);
    }
}

impl Attempt {
    /// Returns the error for a process that has gone.
    pub(super) fn peer_gone(self) -> NoAnswer {
        NoAnswer::PeerGone { pid: self.peer, diagnosis: None, may_have_run: self.may_have_run }
    }
}
