//! Asks peers, and checks the results.
//!
//! The simulation runs on a single thread, so it cannot block. It polls the open questions instead.

use std::time::{Duration, Instant};

use bytes::Bytes;
use crossbeam_channel::TrySendError;

use super::asking::{Attempt, QUESTIONS, Question};
use super::state::Process;
use crate::event::ReturnReason;
use crate::id::Pid;
use crate::link::Outgoing;
use crate::message::{Envelope, Recipient};
use crate::tests::fixtures;
use crate::tests::sim::audit::Audit;
use crate::tests::sim::context::Context;
use crate::tests::sim::id::{ProcessId, process_id};
use crate::tests::sim::message::{Mode, QuestionId, Record};
use crate::tests::sim::plan::{NEVER, up_to};
use crate::threads::output::Output;
use crate::threads::questions::{NoAnswer, Outcome, Passed};
use crate::time::Time;

/// The longest that an application waits for an answer.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The maximum number of open questions per application during the faults.
pub(super) const MAX_OPEN: usize = 6;

/// How soon an application retries its questions and answers after the faults.
const RETRY: Duration = Duration::from_millis(1);

/// How often a call checks after the faults whether its peer has come up.
const PEER_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Process {
    /// Asks peers, and answers the questions that were read.
    pub(super) fn use_asker(&mut self, world: &mut Context<'_>) {
        let now = world.now;
        self.app.asking.drop_questions(world.audit, |question| question.until <= now);
        if !self.is_adding_peer() {
            self.renew_asker(world);
            self.ask_peers(world);
            self.send_questions(world);
            self.schedule_answers(world);
            self.send_answers(world);
        }
        if world.healed && self.app.asking.is_busy() {
            self.app.busy_until = now + RETRY;
        } else if world.healed && self.app.asking.unsent_calls().next().is_some() {
            self.app.busy_until = now + PEER_POLL_INTERVAL;
        }
    }

    /// Creates the first asker, and sometimes a new one.
    pub(super) fn renew_asker(&mut self, world: &mut Context<'_>) {
        let leaves = self.app.outbox.is_none();
        let renews = self.app.asking.askers == 0 || !world.healed && world.rng.u32(..30) == 0;
        if renews && !leaves {
            self.app.asking.asker = Some(fixtures::asker(&self.shared, &self.outboxes));
            self.app.asking.askers += 1;
            self.wake_both();
        }
    }

    fn ask_peers(&mut self, world: &mut Context<'_>) {
        if world.healed {
            for (peer, count) in std::mem::take(&mut self.app.asking.final_questions) {
                for _ in 0..count {
                    self.ask(peer, QuestionId::LEN, NEVER, world.audit);
                }
            }
        } else if self.app.asking.open.len() < MAX_OPEN && world.rng.bool() {
            let peer = self.draw_peer(world);
            let longest = if world.rng.u32(..4) == 0 { MAX_WAIT / 50 } else { MAX_WAIT };
            let until = world.now + up_to(world.rng, longest);
            self.ask(peer, self.draw_length(world), until, world.audit);
        }
    }

    /// Begins a call, which `send_questions` carries on.
    pub(crate) fn ask(
        &mut self,
        peer: Pid,
        bytes: usize,
        until: Time,
        audit: &mut Audit,
    ) -> QuestionId {
        let asking = &mut self.app.asking;
        let id = QuestionId { asker: self.id, number: asking.asked };
        asking.asked += 1;
        audit.questions.open(id, peer, until);
        asking.open.push(Question { id, peer, bytes, until, attempt: None });
        id
    }

    /// Puts the open questions in their outboxes, if their peers are up and there is space.
    pub(super) fn send_questions(&mut self, world: &mut Context<'_>) {
        for mut question in std::mem::take(&mut self.app.asking.open) {
            match self.send_question(&mut question, world) {
                Ok(()) | Err(NoAnswer::TimedOut { .. }) => self.app.asking.open.push(question),
                Err(no_answer) => self.fail(&question, no_answer, world.audit),
            }
        }
    }

    fn send_question(
        &mut self,
        question: &mut Question,
        world: &mut Context<'_>,
    ) -> Result<(), NoAnswer> {
        let attempt = match question.attempt.take() {
            Some(attempt) => attempt,
            None => self.begin_attempt(question, world)?,
        };
        let attempt = question.attempt.insert(attempt);
        let Some((mut envelope, outbox)) = attempt.unsent.take() else { return Ok(()) };
        let mode = Mode::ForIncarnation(envelope.bound_to);
        envelope.msg = question.id.write(self.next_record(), question.bytes);
        match outbox.try_send(envelope) {
            Ok(()) => self.note_sent(question.peer.into(), QUESTIONS, mode, world),
            Err(TrySendError::Full(envelope)) => attempt.unsent = Some((envelope, outbox)),
            // The server is shutting down.
            Err(TrySendError::Disconnected(_)) => {
                self.app.asking.asker = None;
                return Err(NoAnswer::Ended);
            }
        }
        Ok(())
    }

    /// Fails with `TimedOut` where `ask` would wait for the peer to come up.
    fn begin_attempt(
        &self,
        question: &Question,
        world: &mut Context<'_>,
    ) -> Result<Attempt, NoAnswer> {
        let Question { id, peer, until, .. } = *question;
        let asker = self.app.asking.asker.as_ref().ok_or(NoAnswer::Ended)?;
        let deadline = self.shared.questions.deadline_after(until - world.now);
        let opened = asker.open(peer, Bytes::new(), deadline, Instant::now());
        if let Err(no_answer) = &opened {
            self.check_refusal(peer, no_answer, world.audit);
        }
        let (envelope, outbox, asked) = opened?;
        assert!(self.peer_states.is_reported_up(peer), "{} asks {peer}, which is not up", self.id);
        let receiver = process_id(envelope.bound_to);
        self.peer_states.check_writer(peer, receiver);
        world.audit.questions.address(id, receiver);
        Ok(Attempt {
            receiver,
            msg_id: envelope.msg_id,
            asked,
            unsent: Some((envelope, outbox)),
            departures: self.peer_states.departures(peer),
            returned: false,
        })
    }

    /// Checks that there was a reason for not asking the peer.
    fn check_refusal(&self, peer: Pid, no_answer: &NoAnswer, audit: &Audit) {
        let has_cause = match no_answer {
            NoAnswer::TimedOut { .. } if self.peer_states.is_reported_up(peer) => {
                audit.endings.stopping.contains(&self.peer_states.reported_process(peer))
                    || !self.peer_states.is_acquainted(peer)
            }
            NoAnswer::TimedOut { .. } => true,
            NoAnswer::NoSuchPeer { .. } => self.link(peer).was_removed,
            NoAnswer::Ended => !self.is_inbox_open(),
            _ => false,
        };
        assert!(has_cause, "{} cannot ask {peer}: {no_answer}", self.id);
    }

    fn fail(&mut self, question: &Question, no_answer: NoAnswer, audit: &mut Audit) {
        audit.questions.fail(question.id, no_answer.clone());
        if question.until == NEVER {
            self.app.asking.unanswered.insert(question.peer, no_answer);
        }
    }

    /// Checks the results that the threads passed to the askers, and that none is missing. Call
    /// this after each turn.
    pub(super) fn check_answers(&mut self, world: &mut Context<'_>) {
        let mut withheld = Vec::new();
        for passed in self.shared.questions.take_passed() {
            match passed {
                Passed::Answer(answer) => self.note_answer(&answer, world.audit),
                Passed::Returned { peer, question, reason } => {
                    self.note_return(peer, &question, reason, world);
                }
                Passed::Withheld(envelope) => withheld.push(envelope),
                Passed::Expired(question) => {
                    let record = Record::of(&question);
                    world.audit.questions.check_has_expired(QuestionId::of(&question), world.now);
                    world.audit.link(record.writer, self.pid).expire(record, self.id);
                }
            }
        }
        for question in std::mem::take(&mut self.app.asking.open) {
            self.poll_question(question, world.audit);
        }
        for envelope in withheld {
            self.note_withheld(&envelope, world);
        }
        let attempts = self.app.asking.open.iter().flat_map(|question| &question.attempt).count();
        assert_eq!(self.shared.questions.open_count(), attempts, "{}: open questions", self.id);
    }

    /// Checks that a question fails if no answer can arrive, and only then. Keeps it if it stays
    /// open.
    fn poll_question(&mut self, mut question: Question, audit: &mut Audit) {
        let Question { id, peer, .. } = question;
        let Some(attempt) = &question.attempt else {
            self.app.asking.open.push(question);
            return;
        };
        let gone = self.peer_states.departures(peer) > attempt.departures;
        let ended = !self.is_inbox_open();
        match attempt.asked.poll() {
            Some(Outcome::Answered(answer)) => audit.questions.complete(id, &answer),
            Some(Outcome::Failed(no_answer)) => {
                let has_cause = match no_answer {
                    NoAnswer::PeerGone { .. } => attempt.returned || gone,
                    NoAnswer::Returned(_) => attempt.returned,
                    NoAnswer::Ended => ended,
                    _ => false,
                };
                assert!(has_cause, "{id:?} fails without a reason: {no_answer}");
                self.fail(&question, no_answer, audit);
            }
            Some(Outcome::Unread) => {
                audit.questions.repeat(id);
                question.attempt = None;
                self.app.asking.open.push(question);
            }
            None => {
                let is_hopeless = gone && !self.awaits_last_ack(peer, attempt.receiver, audit);
                assert!(!is_hopeless && !ended && !attempt.returned, "{id:?} is still open");
                self.app.asking.open.push(question);
            }
        }
    }

    /// Whether a stopping process has said goodbye, but the output thread may still learn from it
    /// that a question is unread.
    fn awaits_last_ack(&self, peer: Pid, process: ProcessId, audit: &Audit) -> bool {
        let mut links = self.output.logic.iter().flat_map(Output::links);
        let link = links.find(|link| link.peer_process().is_some_and(|it| it.to_wire() == process));
        audit.endings.stopping.contains(&process)
            && self.peer_states.has_left(peer)
            && !link.is_some_and(Outgoing::has_peer_stopped)
    }

    /// Checks that nobody waits for an envelope that was dropped as it left its outbox.
    fn note_withheld(&self, envelope: &Envelope, world: &mut Context<'_>) {
        let id = QuestionId::of(envelope);
        if envelope.is_question() {
            let is_live = self.app.asking.open.iter().any(|open| open.is_attempted_with(envelope));
            assert!(!is_live, "{id:?} was dropped, but its asker still waits");
        } else {
            world.audit.questions.check_has_expired(id, world.now);
        }
        let Recipient::Peer(peer) = envelope.to else { panic!("{id:?} is a broadcast") };
        world.audit.link(self.id, peer).withhold(Record::of(envelope));
    }

    /// Records an answer, which does not pass through the inbox.
    fn note_answer(&mut self, answer: &Envelope, audit: &mut Audit) {
        let record = Record::of(answer);
        self.peer_states.check_writer(answer.from, record.writer);
        self.app.asking.answers += 1;
        audit.link(record.writer, self.pid).deliver(record, self.id);
    }

    /// Records that a question was undeliverable.
    fn note_return(
        &mut self,
        peer: Pid,
        question: &Envelope,
        reason: ReturnReason,
        world: &mut Context<'_>,
    ) {
        let mut attempts = self.app.asking.open.iter_mut().flat_map(|open| &mut open.attempt);
        if let Some(attempt) = attempts.find(|attempt| attempt.msg_id == question.msg_id) {
            attempt.returned = true;
        }
        self.note_returned(peer, Record::of(question), question.msg.len(), reason, world);
    }
}
