//! Asks peers, and checks the results.
//!
//! The simulation has a single thread, so it cannot block. It polls the open questions instead.

use std::time::{Duration, Instant};

use bytes::Bytes;
use crossbeam_channel::{Sender, TrySendError};

use super::asking::Question;
use super::{NEVER, Process};
use crate::event::Reason;
use crate::id::{Incarnation, Pid};
use crate::message::Envelope;
use crate::server::Asker;
use crate::sim::audit::Audit;
use crate::sim::message::{Mode, QuestionId, Record};
use crate::sim::plan::up_to;
use crate::sim::world::Context;
use crate::threads::input::Input;
use crate::threads::questions::{Asked, NoAnswer, Passed};

/// The longest time for which an application waits for an answer.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// How many questions an application has open at most, unless all is calm.
const MOST_OPEN: usize = 6;

/// When an application uses its channels again if it has something to ask or to answer although all
/// is calm.
const SOON: Duration = Duration::from_millis(1);

/// The outboxes are closed.
struct ShuttingDown;

impl Process {
    /// Asks peers, and answers the questions that were read.
    pub(super) fn use_asker(&mut self, calm: bool, world: &mut Context<'_>) {
        let now = world.now;
        self.app.asking.drop_questions(world.audit, |question| question.until <= now);
        if !self.is_relisting() {
            self.renew_asker(calm, world);
            self.ask_peers(calm, world);
            self.send_questions(world);
            self.take_up_questions(calm, world);
            self.send_answers(calm, world);
        }
        if calm && self.app.asking.is_busy() {
            self.app.busy_until = now + SOON;
        }
    }

    /// Creates the first asker, for all current peers, and sometimes a new one.
    fn renew_asker(&mut self, calm: bool, world: &mut Context<'_>) {
        let leaves = self.app.outbox.is_none();
        let renews = self.app.asking.askers == 0 || !calm && world.rng.u32(..30) == 0;
        if renews && !leaves {
            let listed = self.links.iter().filter(|link| link.unlisted.is_none());
            let listed: Vec<_> = listed.map(|link| link.peer).collect();
            let (questions, outboxes) = (self.app.questions.clone(), self.app.outboxes.clone());
            self.app.asking.asker = Some(Asker::new(questions, outboxes, &listed));
            self.app.asking.askers += 1;
            self.wake_both();
        }
    }

    fn ask_peers(&mut self, calm: bool, world: &mut Context<'_>) {
        if calm {
            for (peer, count) in std::mem::take(&mut self.app.asking.inquiries) {
                let asked = (0..count).take_while(|_| self.ask(peer, NEVER, world)).count() as u32;
                if asked < count {
                    self.app.asking.inquiries.insert(peer, count - asked);
                }
            }
        } else if self.app.asking.open.len() < MOST_OPEN && world.rng.bool() {
            let peer = self.links[world.rng.usize(..self.links.len())].peer;
            let until = world.now + up_to(world.rng, MAX_WAIT);
            self.ask(peer, until, world);
        }
    }

    /// Asks a peer. Returns whether the peer could be asked.
    fn ask(&mut self, peer: Pid, until: Duration, world: &mut Context<'_>) -> bool {
        let Some(asker) = &self.app.asking.asker else { return false };
        match asker.open(peer, Bytes::new(), Instant::now()) {
            Ok(opened) => {
                assert!(
                    self.peer_states.is_told_up(peer),
                    "{} can ask {peer}, which is not up",
                    self.id
                );
                self.note_opened(peer, opened, until, world);
                true
            }
            Err(no_answer) => {
                self.check_refusal(peer, no_answer);
                false
            }
        }
    }

    fn note_opened(
        &mut self,
        peer: Pid,
        (question, outbox, asked): (Envelope, Sender<Envelope>, Asked),
        until: Duration,
        world: &mut Context<'_>,
    ) {
        let listener = question.session.process().map(Incarnation::to_wire).expect("a process");
        self.peer_states.check_writer(peer, listener);
        let bytes = if until == NEVER { QuestionId::LEN } else { self.draw_length(world) };
        let asking = &mut self.app.asking;
        let id = QuestionId { asker: self.id, number: asking.asked };
        asking.asked += 1;
        world.audit.questions.open(id, peer, listener);
        asking.open.push(Question {
            id,
            peer,
            msg_id: question.msg_id,
            asked,
            unsent: Some((question, outbox)),
            lane: asking.lanes().0,
            record: Record { writer: self.id, serial: 0 },
            bytes,
            until,
            departures: self.peer_states.departures(peer),
            came_back: false,
            is_over: false,
        });
    }

    /// Checks that there was a reason for not asking the peer.
    fn check_refusal(&self, peer: Pid, no_answer: NoAnswer) {
        let makes_sense = match no_answer {
            NoAnswer::TimedOut => !self.peer_states.is_told_up(peer),
            NoAnswer::NoSuchPeer => {
                self.links.iter().any(|link| link.peer == peer && link.was_unlisted)
            }
            NoAnswer::Ended => !self.takes_answers(),
            _ => false,
        };
        assert!(makes_sense, "{} cannot ask {peer}: {no_answer}", self.id);
    }

    /// Whether the inbox is open. When it closes, no more answers arrive.
    fn takes_answers(&self) -> bool {
        self.input.logic.as_ref().is_some_and(Input::is_inbox_open)
    }

    /// Draws the length of a question or an answer, in bytes. A few exceed the limit of the sender
    /// or of the peer.
    pub(super) fn draw_length(&self, world: &mut Context<'_>) -> usize {
        let largest = self.limits.max_message as usize * 21 / 20;
        match world.rng.u32(..8) {
            0 => world.rng.usize(QuestionId::LEN..=largest),
            _ => world.rng.usize(QuestionId::LEN..=60),
        }
    }

    /// Puts the open questions in their outboxes, if there is room.
    fn send_questions(&mut self, world: &mut Context<'_>) {
        for mut question in std::mem::take(&mut self.app.asking.open) {
            if self.send_question(&mut question, world).is_ok() {
                self.app.asking.open.push(question);
            } else {
                world.audit.questions.abandon(question.id);
                self.app.asking.asker = None;
            }
        }
    }

    /// Fails if the server is shutting down.
    fn send_question(
        &mut self,
        question: &mut Question,
        world: &mut Context<'_>,
    ) -> Result<(), ShuttingDown> {
        let Some((mut envelope, outbox)) = question.unsent.take() else { return Ok(()) };
        let session = envelope.session;
        question.record = Record { writer: self.id, serial: self.app.written };
        envelope.msg = question.id.write(question.record, question.bytes);
        match outbox.try_send(envelope) {
            Ok(()) => {
                self.note_sent(question.peer, question.lane, Mode::ForSession(session), world);
            }
            Err(TrySendError::Full(envelope)) => question.unsent = Some((envelope, outbox)),
            Err(TrySendError::Disconnected(_)) => return Err(ShuttingDown),
        }
        Ok(())
    }

    /// Records that an envelope was put in an outbox for one peer, which may have been removed.
    pub(super) fn note_sent(&mut self, peer: Pid, lane: u32, mode: Mode, world: &mut Context<'_>) {
        let record = Record { writer: self.id, serial: self.app.written };
        self.app.written += 1;
        if self.links.iter().any(|link| link.peer == peer && link.unlisted.is_none()) {
            world.audit.put(peer, record, lane, mode);
        }
    }

    /// Checks the results that the threads have passed to the askers, and that none is missing.
    /// Call this after each turn.
    pub(super) fn check_answers(&mut self, world: &mut Context<'_>) {
        for passed in self.app.questions.take_passed() {
            match passed {
                Passed::Answer(answer) => self.note_answer(&answer, world.audit),
                Passed::Returned { peer, id, reason } => self.note_return(peer, id, reason, world),
            }
        }
        let mut open = std::mem::take(&mut self.app.asking.open);
        for question in &mut open {
            while let Some(told) = question.asked.poll() {
                world.audit.questions.tell(question.id, &told);
                question.is_over = true;
                self.check_told(question, &told);
            }
            self.check_open(question);
        }
        for (id, reason) in self.app.asking.returned.drain(..) {
            let waits = open.iter().any(|question| question.id == id && !question.is_over);
            assert!(!waits, "{id:?} returned ({reason}), but its asker still waits");
        }
        let still_open = open.iter().filter(|question| !question.is_over).count();
        assert_eq!(self.app.questions.open_count(), still_open, "{}: open questions", self.id);
        self.app.asking.open = open;
    }

    /// Records an answer, which does not pass through the inbox.
    fn note_answer(&mut self, answer: &Envelope, audit: &mut Audit) {
        let record = Record::of(answer);
        self.peer_states.check_writer(answer.from, record.writer);
        self.app.asking.answers += 1;
        audit.enter((self.id, self.pid), record);
    }

    /// Records that a question has returned, as its asker knows.
    fn note_return(&mut self, peer: Pid, msg_id: i64, reason: Reason, world: &mut Context<'_>) {
        let mut open = self.app.asking.open.iter_mut();
        let question = open.find(|question| (question.peer, question.msg_id) == (peer, msg_id));
        let question = question.expect("an open question");
        question.came_back = true;
        let own = question.bytes > self.limits.max_message as usize;
        let peer_process = self.feedback.peer_processes.get(&peer).copied().flatten();
        world.audit.return_to_sender((peer, peer_process), question.record, reason, own);
    }

    /// Checks that there was a reason for a failed question.
    fn check_told(&mut self, question: &Question, told: &Result<Envelope, NoAnswer>) {
        let Err(no_answer) = *told else { return };
        let gone = self.peer_states.departures(question.peer) > question.departures;
        let makes_sense = match no_answer {
            NoAnswer::PeerGone => question.came_back || gone,
            NoAnswer::Undeliverable(_) => question.came_back,
            NoAnswer::Ended => !self.takes_answers(),
            _ => false,
        };
        assert!(makes_sense, "{:?} fails without a reason: {no_answer}", question.id);
        if question.until == NEVER {
            self.app.asking.silent.insert(question.peer, no_answer);
        }
    }

    /// Checks that no asker waits for an answer that cannot arrive.
    fn check_open(&self, question: &Question) {
        let gone = self.peer_states.departures(question.peer) > question.departures;
        let in_vain = gone || !self.takes_answers();
        assert!(question.is_over || !in_vain, "{:?} is still open", question.id);
    }
}
