//! The open calls of a server, and what each piece of news does to them.
//!
//! ```text
//!              a candidate reads questions           there is space
//!   waiting ───────────────────────────────► held ──────────────────► under way
//!      ▲                                       │                          │
//!      └───────────────────────────────────────┴──────────────────────────┘
//!                     the question has provably not run, and never will
//! ```
//!
//! A call can end in each of these states.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use crossbeam_channel::Sender;

use super::call::{Attempt, Call, CallId, CallResult, Choice, SetId};
use super::deadline::QuestionId;
#[cfg(test)]
use super::inspect::Passed;
use super::peer::{Admitted, Peer};
use super::refusal::{self, Meaning};
use crate::event::ReturnReason;
use crate::id::{Incarnation, Pid};
use crate::message::{Delivery, Envelope, Recipient};
use crate::no_answer::NoAnswer;
use crate::threads::request::Request;
use crate::threads::shared::ServerOptions;
use crate::time::Time;

/// The step from the number of one question to that of the next. An application can overwrite the
/// public `msg_id` of an answer, typically with a small number. A large step makes it unlikely that
/// this number belongs to another open question, and an odd one still uses all numbers.
const NUMBER_STEP: u32 = 0x1e37_79b9;

/// Why a server makes no more calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Stopped,
    DrainTimedOut,
    OutboxesDropped,
    InboxDropped,
    Failed,
}

impl End {
    pub(crate) fn error(self, may_have_run: bool) -> NoAnswer {
        let reason = match self {
            Self::Stopped => "it has shut down or finished, or its `Server` was dropped",
            Self::DrainTimedOut => "its drain has timed out",
            Self::OutboxesDropped => {
                "all its outboxes were dropped, for example with the `Mailbox`"
            }
            Self::InboxDropped => "its inbox was dropped, for example with the `Mailbox`",
            Self::Failed => "one of its threads has failed",
        };
        NoAnswer::Ended { reason, may_have_run }
    }
}

pub(crate) struct Table {
    own: Pid,
    /// The largest question that this server sends, in bytes.
    max_message: u32,
    /// The capacity of the mailbox's outbox.
    outbox_capacity: usize,
    pub(super) calls: BTreeMap<CallId, Box<Call>>,
    peers: BTreeMap<Pid, Peer>,
    /// The calls for which no candidate reads questions.
    waiting: BTreeSet<CallId>,
    /// `false` once a drain leaves no time to wait for a peer.
    waits_for_peers: bool,
    /// The sets whose results the application still wants.
    sets: BTreeSet<SetId>,
    /// When the calls of those sets time out.
    timeouts: BTreeSet<(Time, CallId)>,
    /// When the output thread will call `handle_timeout` at the latest.
    alarm: Time,
    /// Wakes the output thread if that is too late.
    requests: Sender<Request>,
    /// Opens the outbox for the questions to a peer.
    pub(super) open_outbox: Box<dyn Fn(Pid) -> Sender<Envelope> + Send>,
    next_serial: u64,
    pub(super) next_number: u32,
    end: Option<End>,
    /// The calls that have ended since the table was locked. An abandoned one has no result.
    pub(super) ended: Vec<(Box<Call>, Option<CallResult>)>,
    /// A log of what has happened to the questions, for the simulation.
    #[cfg(test)]
    pub(super) passed: Vec<Passed>,
}

// What the application does.
impl Table {
    pub(crate) fn new(
        options: &ServerOptions,
        requests: Sender<Request>,
        open_outbox: impl Fn(Pid) -> Sender<Envelope> + Send + 'static,
    ) -> Self {
        Self {
            own: options.own,
            max_message: options.limits.max_message,
            outbox_capacity: options.outbox_capacity,
            calls: BTreeMap::new(),
            peers: options.peers.iter().map(|pid| (*pid, Peer::default())).collect(),
            waiting: BTreeSet::new(),
            waits_for_peers: true,
            sets: BTreeSet::new(),
            timeouts: BTreeSet::new(),
            alarm: Time::NEVER,
            requests,
            open_outbox: Box::new(open_outbox),
            next_serial: 0,
            next_number: NUMBER_STEP,
            end: None,
            ended: Vec::new(),
            #[cfg(test)]
            passed: Vec::new(),
        }
    }

    pub(crate) fn lists(&self, peer: Pid) -> bool {
        self.peers.contains_key(&peer)
    }

    pub(crate) fn open_set(&mut self) -> SetId {
        let set = SetId(self.take_serial());
        self.sets.insert(set);
        set
    }

    /// Ends the calls of a set without a result, and also those that it starts later.
    pub(crate) fn abandon(&mut self, set: SetId) {
        self.sets.remove(&set);
        let first = CallId { set: Some(set), serial: 0 };
        let last = CallId { set: Some(set), serial: u64::MAX };
        // The newest call goes first, so that no held question takes the place of an older one.
        while let Some((&id, _)) = self.calls.range(first..=last).next_back() {
            self.close(id, None);
        }
    }

    /// Starts a call. Returns its question too, if that can be sent at once.
    pub(super) fn start(
        &mut self,
        set: Option<SetId>,
        call: Box<Call>,
    ) -> (CallId, Option<Admitted>) {
        let id = CallId { set, serial: self.take_serial() };
        if let Some(set) = set {
            if !self.sets.contains(&set) {
                self.ended.push((call, None));
                return (id, None);
            }
            self.set_timeout(id, call.times_out_at);
        }
        self.calls.insert(id, call);
        (id, self.choose(id))
    }

    fn take_serial(&mut self) -> u64 {
        self.next_serial += 1;
        self.next_serial
    }

    fn set_timeout(&mut self, id: CallId, time: Time) {
        self.timeouts.insert((time, id));
        if time < self.alarm {
            self.alarm = Time::START;
            // An output thread that has exited leaves no call open.
            let _ = self.requests.send(Request::TimeOutCalls);
        }
    }

    /// Fails a call because its time is up, unless it has ended.
    pub(crate) fn time_out(&mut self, id: CallId) {
        let Some(call) = self.calls.get(&id) else { return };
        let may_have_run = call.may_have_run();
        let error = match call.awaited_peer(&self.peers) {
            Some(pid) => NoAnswer::TimedOut { pid, diagnosis: None, may_have_run },
            None => NoAnswer::NobodyToAsk,
        };
        self.close(id, Some(Err(error)));
    }
}

// What the input and output threads report.
impl Table {
    pub(crate) fn add(&mut self, peer: Pid) {
        self.peers.entry(peer).or_default();
    }

    /// Removes a peer. Its calls fail at once, unless they can turn to another candidate.
    pub(crate) fn remove(&mut self, peer: Pid) {
        let attempts = self.attempts(peer, |_| true);
        self.peers.remove(&peer);
        for (id, attempt) in attempts {
            self.fail(id, attempt, attempt.peer_gone());
        }
        self.route_waiting();
    }

    /// Sets which process of the peer receives new questions. With `None`, new questions wait until
    /// the peer is up. Questions that are already open stay open.
    pub(crate) fn set_incarnation(&mut self, peer: Pid, incarnation: Option<Incarnation>) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.incarnation = incarnation;
        }
        self.route_waiting();
    }

    pub(crate) fn set_acquainted(&mut self, peer: Pid, process: Option<Incarnation>) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.acquainted = process;
        }
        self.route_waiting();
    }

    /// Ends all open questions to a peer that is down, does not hear this server, or has restarted.
    pub(crate) fn note_gone(&mut self, peer: Pid) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.incarnation = None;
        }
        self.give_up(peer, |_| true);
    }

    /// Fails the open questions to a process that has finished, or has removed this server. No next
    /// process is expected, so no call waits for one.
    pub(crate) fn note_left_for_good(&mut self, peer: Pid, process: Incarnation) {
        for (id, attempt) in self.attempts(peer, |attempt| attempt.process == process) {
            self.fail(id, attempt, attempt.peer_gone());
        }
        self.expect_no_successor(peer, process, |call| call.skips(peer, process));
    }

    /// Records that a process has closed its inbox without stopping. Neither the `unread` questions
    /// nor later ones can run, so their errors will say that.
    pub(crate) fn note_closed(&mut self, pid: Pid, process: Incarnation, unread: &[Envelope]) {
        for question in unread {
            if let Some(attempt) = self.attempt_mut(pid, question) {
                attempt.may_have_run = false;
            }
        }
        let Some(peer) = self.peers.get_mut(&pid) else { return };
        let has_drained = peer.stopped.take_if(|stopped| *stopped == process).is_some();
        if peer.closed.replace(process) != Some(process) {
            self.expect_no_successor(pid, process, |call| {
                has_drained && call.may_ask(pid) || call.skips(pid, process)
            });
        }
    }

    /// Records that a draining or stopping process takes no more questions. The calls repeat the
    /// `unread` ones, and those that have not left. The others may yet be answered.
    pub(crate) fn note_stopping(&mut self, pid: Pid, process: Incarnation, unread: &[Envelope]) {
        for question in unread {
            #[cfg(test)]
            self.passed.push(Passed::Unread { peer: pid, question: question.clone() });
            if let Some(attempt) = self.attempt_mut(pid, question) {
                attempt.may_have_run = false;
            }
        }
        let Some(peer) = self.peers.get_mut(&pid) else { return };
        peer.stopped = Some(process);
        self.give_up(pid, |attempt| attempt.process == process && !attempt.may_have_run);
    }

    /// Ends the remaining questions to a stopping process, which has sent its last answer.
    pub(crate) fn note_stopped(&mut self, pid: Pid, process: Incarnation) {
        let Some(peer) = self.peers.get_mut(&pid) else { return };
        peer.stopped = Some(process);
        self.give_up(pid, |attempt| attempt.process == process);
    }

    /// Records that a question leaves its outbox. Returns `false` if it is no longer open.
    pub(super) fn release(&mut self, question: &Envelope) -> bool {
        let Recipient::Peer(pid) = question.to else { return false };
        self.send_held(pid);
        let closed = self.peers.get(&pid).and_then(|peer| peer.closed);
        let Some(attempt) = self.attempt_mut(pid, question) else {
            #[cfg(test)]
            self.passed.push(Passed::Withheld(question.clone()));
            return false;
        };
        attempt.may_have_run = closed != Some(attempt.process);
        true
    }

    /// Passes an answer to its call. Drops the answer if the question is no longer open.
    pub(crate) fn answer(&mut self, mut answer: Envelope) {
        // The sender's options must not apply if the application forwards the answer.
        answer.delivery = Delivery::NONE;
        #[cfg(test)]
        self.passed.push(Passed::Answer(answer.clone()));
        let pid = answer.from;
        let (number, meaning) = Meaning::of(&answer);
        let Some(id) = self.call_of(pid, number) else { return };
        match meaning {
            Meaning::Answered => self.close(id, Some(Ok(answer))),
            Meaning::Refused { reason } => {
                self.close(id, Some(Err(NoAnswer::Refused { pid, reason })));
            }
            Meaning::Declined => self.note_declined(id),
        }
    }

    fn note_declined(&mut self, id: CallId) {
        let Some(attempt) = self.calls.get(&id).and_then(|call| call.attempt) else { return };
        let closed = self.peers.get(&attempt.peer).and_then(|peer| peer.closed);
        let has_successor = closed != Some(attempt.process);
        let error = Attempt { may_have_run: false, ..attempt }.peer_gone();
        self.skip(id, attempt, (!has_successor).then_some(error));
    }

    /// Fails a question that could not be delivered, if it is still open.
    ///
    /// The reason does not prove that the question has not run. For example, `InboxClosed` also
    /// means that the peer has removed this server, perhaps just after it read the question.
    pub(crate) fn return_to_asker(&mut self, pid: Pid, question: &Envelope, reason: ReturnReason) {
        #[cfg(test)]
        self.passed.push(Passed::Returned { peer: pid, question: question.clone(), reason });
        let Some(id) = self.call_of(pid, QuestionId::of(question).number) else { return };
        let Some(attempt) = self.calls.get(&id).and_then(|call| call.attempt) else { return };
        let error = match reason {
            ReturnReason::Restarted | ReturnReason::PeerDown | ReturnReason::Removed => {
                attempt.peer_gone()
            }
            // A question is for one process, whose limit never changes.
            ReturnReason::TooLarge { .. } => {
                NoAnswer::Returned { pid, reason, may_have_run: false }
            }
            _ => NoAnswer::Returned { pid, reason, may_have_run: attempt.may_have_run },
        };
        self.fail(id, attempt, error);
    }

    /// Times out the calls of sets. Returns when to call this again, unless a
    /// [request](Request::TimeOutCalls) comes first.
    pub(crate) fn handle_timeout(&mut self, now: Time) -> Time {
        while let Some(&(_, id)) = self.timeouts.first().filter(|(time, _)| now >= *time) {
            self.timeouts.pop_first();
            self.time_out(id);
        }
        self.alarm = self.timeouts.first().map_or(Time::NEVER, |(time, _)| *time);
        self.alarm
    }

    /// Fails each call that finds no candidate to ask, now and from now on.
    pub(crate) fn stop_waiting_for_peers(&mut self) {
        self.waits_for_peers = false;
        self.route_waiting();
    }

    /// Returns the peers to which questions are open.
    pub(crate) fn awaited_peers(&self) -> impl Iterator<Item = Pid> {
        self.peers.iter().filter(|(_, peer)| !peer.open.is_empty()).map(|(pid, _)| *pid)
    }

    /// Fails all open calls, and all later ones. Only the first cause counts.
    pub(crate) fn end(&mut self, cause: End) {
        let cause = *self.end.get_or_insert(cause);
        self.waiting.clear();
        self.timeouts.clear();
        for peer in self.peers.values_mut() {
            *peer = Peer::default();
        }
        for call in mem::take(&mut self.calls).into_values() {
            let error = cause.error(call.may_have_run());
            self.ended.push((call, Some(Err(error))));
        }
    }
}

// How a call goes from one state to the next.
impl Table {
    fn route(&mut self, id: CallId) {
        if let Some(question) = self.choose(id) {
            question.send();
        }
    }

    /// Lets a call without an attempt ask a candidate, wait for one, or fail.
    fn choose(&mut self, id: CallId) -> Option<Admitted> {
        let call = self.calls.get(&id)?;
        let choice = match self.end {
            Some(cause) => Choice::Fail(cause.error(false)),
            None => call.choose(self.own, &self.peers),
        };
        match choice {
            Choice::Ask { peer, process } => return self.begin_attempt(id, peer, process),
            Choice::Wait if self.waits_for_peers => {
                self.waiting.insert(id);
            }
            Choice::Wait => {
                let gone = |pid| NoAnswer::PeerGone { pid, diagnosis: None, may_have_run: false };
                let error = call.awaited_peer(&self.peers).map_or(NoAnswer::NobodyToAsk, gone);
                self.close(id, Some(Err(error)));
            }
            Choice::Fail(error) => self.close(id, Some(Err(error))),
        }
        None
    }

    fn route_waiting(&mut self) {
        for id in mem::take(&mut self.waiting) {
            self.route(id);
        }
    }

    fn begin_attempt(&mut self, id: CallId, pid: Pid, process: Incarnation) -> Option<Admitted> {
        let call = self.calls.get_mut(&id)?;
        let peer = self.peers.get_mut(&pid)?;
        // The numbers wrap around, and a call with a long timeout may still hold the next one.
        let number = loop {
            let number = self.next_number;
            self.next_number = number.wrapping_add(NUMBER_STEP) & !refusal::FLAG;
            if peer.open.call(number).is_none() {
                break number;
            }
        };
        let attempt = Attempt { peer: pid, process, number, may_have_run: false };
        call.begin(attempt);
        #[cfg(test)]
        self.passed.push(Passed::Asked(call.question(attempt)));
        peer.open.open_outbox(self.outbox_capacity, || (self.open_outbox)(pid));
        let may_send = peer.open.insert(number, id);
        if may_send { peer.open.admit(id, call.question(attempt)) } else { None }
    }

    /// Puts the held questions to a peer into its outbox, as far as there is space.
    fn send_held(&mut self, pid: Pid) {
        let Some(peer) = self.peers.get_mut(&pid) else { return };
        while let Some(id) = peer.open.poll_held() {
            let Some(call) = self.calls.get(&id) else { continue };
            let Some(attempt) = call.attempt else { continue };
            if let Some(question) = peer.open.admit(id, call.question(attempt)) {
                question.send();
            }
        }
    }

    /// Closes a question. `release` drops its envelope if that is still in the outbox.
    fn end_attempt(&mut self, attempt: Attempt) {
        if let Some(peer) = self.peers.get_mut(&attempt.peer) {
            peer.open.remove(attempt.number);
        }
        self.send_held(attempt.peer);
    }

    /// Closes the questions to a peer that will get no answer. One that may have run fails its call,
    /// and any other is repeated.
    fn give_up(&mut self, peer: Pid, is_hopeless: impl Fn(&Attempt) -> bool) {
        for (id, attempt) in self.attempts(peer, is_hopeless) {
            if attempt.may_have_run {
                self.close(id, Some(Err(attempt.peer_gone())));
            } else {
                self.repeat(id);
            }
        }
    }

    /// Ends a call with this error, unless another process could still take its question.
    fn fail(&mut self, id: CallId, attempt: Attempt, error: NoAnswer) {
        let limit = self.max_message as usize;
        if error.may_have_run() || self.calls.get(&id).is_some_and(|call| call.msg.len() > limit) {
            self.close(id, Some(Err(error)));
        } else {
            self.skip(id, attempt, Some(error));
        }
    }

    /// Repeats a question that has not run, but not at the same process.
    fn skip(&mut self, id: CallId, attempt: Attempt, error: Option<NoAnswer>) {
        if let Some(call) = self.calls.get_mut(&id) {
            call.skip(attempt.peer, attempt.process, error);
        }
        self.repeat(id);
    }

    fn repeat(&mut self, id: CallId) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        #[cfg(test)]
        self.passed.push(Passed::Repeated(call.msg.clone()));
        if let Some(attempt) = call.attempt.take() {
            self.end_attempt(attempt);
        }
        self.route(id);
    }

    /// Tells the waiting calls that `expect` a successor of this process that none will come.
    fn expect_no_successor(
        &mut self,
        pid: Pid,
        process: Incarnation,
        expect: impl Fn(&Call) -> bool,
    ) {
        for id in &self.waiting {
            if let Some(call) = self.calls.get_mut(id).filter(|call| expect(call)) {
                let gone = NoAnswer::PeerGone { pid, diagnosis: None, may_have_run: false };
                call.skip(pid, process, Some(gone));
            }
        }
        self.route_waiting();
    }

    fn close(&mut self, id: CallId, result: Option<CallResult>) {
        let Some(call) = self.calls.remove(&id) else { return };
        if id.set.is_some() {
            self.timeouts.remove(&(call.times_out_at, id));
        }
        if let Some(attempt) = call.attempt {
            self.end_attempt(attempt);
        } else {
            self.waiting.remove(&id);
        }
        self.ended.push((call, result));
    }

    fn call_of(&self, peer: Pid, number: u32) -> Option<CallId> {
        self.peers.get(&peer)?.open.call(number)
    }

    fn attempt_mut(&mut self, peer: Pid, question: &Envelope) -> Option<&mut Attempt> {
        let id = self.call_of(peer, QuestionId::of(question).number)?;
        self.calls.get_mut(&id)?.attempt.as_mut()
    }

    /// Returns the selected questions to a peer, oldest first.
    fn attempts(&self, peer: Pid, select: impl Fn(&Attempt) -> bool) -> Vec<(CallId, Attempt)> {
        let calls = self.peers.get(&peer).map(|peer| peer.open.calls()).unwrap_or_default();
        let attempt = |id| Some((id, self.calls.get(&id)?.attempt.filter(&select)?));
        calls.into_iter().filter_map(attempt).collect()
    }
}
