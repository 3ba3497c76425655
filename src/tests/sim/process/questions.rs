//! Asks peers, and checks the results.
//!
//! The simulation runs on a single thread, so it cannot block. It polls the open questions instead.

use std::time::{Duration, Instant};

use bytes::Bytes;
use crossbeam_channel::TrySendError;

use super::asking::{QUESTIONS, Question};
use super::state::Process;
use crate::event::ReturnReason;
use crate::id::Pid;
use crate::message::Envelope;
use crate::tests::fixtures;
use crate::tests::sim::audit::Audit;
use crate::tests::sim::context::Context;
use crate::tests::sim::id::process_id;
use crate::tests::sim::message::{Mode, QuestionId, Record};
use crate::tests::sim::plan::{NEVER, up_to};
use crate::threads::questions::{NoAnswer, Passed};

/// The longest that an application waits for an answer.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// The maximum number of open questions per application during the faults.
const MAX_OPEN: usize = 6;

/// How soon an application retries its questions and answers after the faults.
const RETRY: Duration = Duration::from_millis(1);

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
        }
    }

    /// Creates the first asker, and sometimes a new one.
    fn renew_asker(&mut self, world: &mut Context<'_>) {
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
                let mut asked = 0;
                while asked < count && self.ask(peer, NEVER, world) {
                    asked += 1;
                }
                if asked < count {
                    self.app.asking.final_questions.insert(peer, count - asked);
                }
            }
        } else if self.app.asking.open.len() < MAX_OPEN && world.rng.bool() {
            let peer = self.draw_peer(world);
            let until = world.now + up_to(world.rng, MAX_WAIT);
            self.ask(peer, until, world);
        }
    }

    /// Asks a peer. Returns whether the peer could be asked.
    fn ask(&mut self, peer: Pid, until: Duration, world: &mut Context<'_>) -> bool {
        let Some(asker) = &self.app.asking.asker else { return false };
        let opened = asker.open(peer, Bytes::new(), Instant::now());
        let (question, outbox, asked) = match opened {
            Ok(opened) => opened,
            Err(no_answer) => {
                self.check_refusal(peer, &no_answer);
                return false;
            }
        };
        assert!(self.peer_states.is_reported_up(peer), "{} asks {peer}, which is not up", self.id);
        let receiver = process_id(question.bound_to);
        self.peer_states.check_writer(peer, receiver);
        let bytes = if until == NEVER { QuestionId::LEN } else { self.draw_length(world) };
        let asking = &mut self.app.asking;
        let id = QuestionId { asker: self.id, number: asking.asked };
        asking.asked += 1;
        world.audit.questions.open(id, peer, receiver);
        asking.open.push(Question {
            id,
            peer,
            msg_id: question.msg_id,
            asked,
            unsent: Some((question, outbox)),
            record: Record::default(),
            bytes,
            until,
            departures: self.peer_states.departures(peer),
            returned: false,
            completed: false,
        });
        true
    }

    /// Checks that there was a reason for not asking the peer.
    fn check_refusal(&self, peer: Pid, no_answer: &NoAnswer) {
        let has_cause = match no_answer {
            NoAnswer::TimedOut { .. } => !self.peer_states.is_reported_up(peer),
            NoAnswer::NoSuchPeer { .. } => self.link(peer).was_removed,
            NoAnswer::Ended => !self.is_inbox_open(),
            _ => false,
        };
        assert!(has_cause, "{} cannot ask {peer}: {no_answer}", self.id);
    }

    /// Puts the open questions in their outboxes, if there is space.
    fn send_questions(&mut self, world: &mut Context<'_>) {
        for mut question in std::mem::take(&mut self.app.asking.open) {
            if let Some((mut envelope, outbox)) = question.unsent.take() {
                let mode = Mode::ForIncarnation(envelope.bound_to);
                question.record = self.next_record();
                envelope.msg = question.id.write(question.record, question.bytes);
                match outbox.try_send(envelope) {
                    Ok(()) => self.note_sent(question.peer.into(), QUESTIONS, mode, world),
                    Err(TrySendError::Full(envelope)) => question.unsent = Some((envelope, outbox)),
                    // The server is shutting down.
                    Err(TrySendError::Disconnected(_)) => {
                        world.audit.questions.abandon(question.id);
                        self.app.asking.asker = None;
                        continue;
                    }
                }
            }
            self.app.asking.open.push(question);
        }
    }

    /// Checks the results that the threads passed to the askers, and that none is missing. Call
    /// this after each turn.
    pub(super) fn check_answers(&mut self, world: &mut Context<'_>) {
        for passed in self.shared.questions.take_passed() {
            match passed {
                Passed::Answer(answer) => self.note_answer(&answer, world.audit),
                Passed::Returned { peer, id, reason } => self.note_return(peer, id, reason, world),
            }
        }
        let mut open = std::mem::take(&mut self.app.asking.open);
        for question in &mut open {
            self.check_question(question, world.audit);
        }
        for (id, reason) in self.app.asking.returned.drain(..) {
            let waits = open.iter().any(|question| question.id == id && !question.completed);
            assert!(!waits, "{id:?} returned ({reason}), but its asker still waits");
        }
        let still_open = open.iter().filter(|question| !question.completed).count();
        assert_eq!(self.shared.questions.open_count(), still_open, "{}: open questions", self.id);
        self.app.asking.open = open;
    }

    /// Checks that a question fails if no answer can arrive, and only then.
    fn check_question(&mut self, question: &mut Question, audit: &mut Audit) {
        let gone = self.peer_states.departures(question.peer) > question.departures;
        let ended = !self.is_inbox_open();
        while let Some(result) = question.asked.poll() {
            audit.questions.complete(question.id, &result);
            question.completed = true;
            let Err(no_answer) = result else { continue };
            let has_cause = match no_answer {
                NoAnswer::PeerGone { .. } => question.returned || gone,
                NoAnswer::Returned(_) => question.returned,
                NoAnswer::Ended => ended,
                _ => false,
            };
            assert!(has_cause, "{:?} fails without a reason: {no_answer}", question.id);
            if question.until == NEVER {
                self.app.asking.unanswered.insert(question.peer, no_answer);
            }
        }
        assert!(question.completed || !(gone || ended), "{:?} is still open", question.id);
    }

    /// Records an answer, which does not pass through the inbox.
    fn note_answer(&mut self, answer: &Envelope, audit: &mut Audit) {
        let record = Record::of(answer);
        self.peer_states.check_writer(answer.from, record.writer);
        self.app.asking.answers += 1;
        audit.link(record.writer, self.pid).deliver(record, self.id);
    }

    /// Records that a question returned, as its asker knows.
    fn note_return(
        &mut self,
        peer: Pid,
        msg_id: i64,
        reason: ReturnReason,
        world: &mut Context<'_>,
    ) {
        let mut open = self.app.asking.open.iter_mut();
        let question = open.find(|question| question.peer == peer && question.msg_id == msg_id);
        let question = question.expect("an open question");
        question.returned = true;
        let Question { record, bytes, .. } = *question;
        self.note_returned(peer, record, bytes, reason, world);
    }
}
