//! Asks peers, and checks the results.
//!
//! The simulation runs on a single thread, so it cannot block. It lets each real [`Call`] take
//! its steps without any patience instead.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::asking::{Attempt, Question};
use super::state::Process;
use crate::event::ReturnReason;
use crate::id::Pid;
use crate::link::Outgoing;
use crate::message::{Envelope, Recipient};
use crate::server::NoAnswer;
use crate::server::call::{Call, Stage, Step};
use crate::tests::fixtures;
use crate::tests::sim::audit::{Audit, QUESTIONS};
use crate::tests::sim::context::Context;
use crate::tests::sim::id::{ProcessId, process_id};
use crate::tests::sim::message::{Mode, QuestionId, Record};
use crate::tests::sim::plan::{NEVER, up_to};
use crate::threads::input::Input;
use crate::threads::output::Output;
use crate::threads::questions::{Passed, deadline};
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
                    self.ask(vec![peer], QuestionId::LEN, NEVER, world.audit);
                }
            }
        } else if self.app.asking.open.len() < MAX_OPEN && world.rng.bool() {
            let peers = (0..world.rng.usize(1..=3)).map(|_| self.draw_peer(world)).collect();
            let longest = if world.rng.u32(..4) == 0 { MAX_WAIT / 50 } else { MAX_WAIT };
            let until = world.now + up_to(world.rng, longest);
            self.ask(peers, self.draw_length(world), until, world.audit);
        }
    }

    /// Begins a call, which `send_questions` carries on.
    pub(crate) fn ask(
        &mut self,
        peers: Vec<Pid>,
        bytes: usize,
        until: Time,
        audit: &mut Audit,
    ) -> QuestionId {
        let questions = Arc::clone(&self.shared.questions);
        let timeout = self.own_time(until) - questions.now();
        let peer = peers[0];
        let outboxes = Arc::clone(&self.outboxes);
        let call = Call::new(questions, outboxes, peers.into(), Bytes::new(), timeout);
        let asking = &mut self.app.asking;
        let id = QuestionId { asker: self.id, number: asking.asked };
        asking.asked += 1;
        audit.questions.open(id, peer, until);
        asking.open.push(Question { call, id, peer, bytes, until, attempt: None });
        id
    }

    /// Lets each call proceed until it has to wait.
    pub(super) fn send_questions(&mut self, world: &mut Context<'_>) {
        for mut question in std::mem::take(&mut self.app.asking.open) {
            if question.is_unsent() && self.app.asking.asker.is_none() {
                self.fail(&question, NoAnswer::ENDED_UNSENT, world.audit);
                continue;
            }
            while let Some(advanced) = self.step(question, world) {
                question = advanced;
            }
        }
    }

    /// Lets a call take one step, and checks it. Returns the call if it can take another at once.
    fn step(&mut self, mut question: Question, world: &mut Context<'_>) -> Option<Question> {
        let Question { id, until, .. } = question;
        if let Some(envelope) = question.call.unsent_question() {
            envelope.msg = id.write(self.next_record(), question.bytes);
        }
        match question.call.step(Duration::ZERO) {
            Ok(Step::Advanced) => {
                self.note_stage(&mut question, world);
                return Some(question);
            }
            Ok(Step::Pending) => {
                assert!(world.now < until, "{id:?} outlasts its timeout");
                if question.attempt.is_none() {
                    self.check_none_is_up(id, question.call.candidates(), world.audit);
                }
                self.keep(question, world.audit);
            }
            Ok(Step::Answered(answer)) => world.audit.questions.complete(id, &answer),
            Err(no_answer) => {
                self.check_failure(&question, &no_answer, world);
                self.fail(&question, no_answer, world.audit);
            }
        }
        None
    }

    /// Records that a call has reached another stage.
    fn note_stage(&mut self, question: &mut Question, world: &mut Context<'_>) {
        let Question { id, peer, .. } = *question;
        match question.call.stage() {
            Stage::Space { question: envelope, asked, .. } => {
                question.peer = asked.peer();
                let mut preferred = question.call.candidates().split(|pid| *pid == asked.peer());
                self.check_none_is_up(id, preferred.next().unwrap(), world.audit);
                question.attempt = Some(self.begin_attempt(question, envelope, world.audit));
            }
            Stage::Answer(_) => {
                let attempt = question.attempt.as_mut().expect("the question has a receiver");
                attempt.is_sent = true;
                let mode = Mode::ForIncarnation(attempt.receiver);
                self.note_sent(peer.into(), QUESTIONS, mode, world);
            }
            Stage::Peer => {
                question.attempt = None;
                world.audit.questions.repeat(id);
            }
        }
    }

    fn begin_attempt(
        &self,
        question: &Question,
        envelope: &Envelope,
        audit: &mut Audit,
    ) -> Attempt {
        let Question { id, peer, until, .. } = *question;
        assert!(self.peer_states.is_reported_up(peer), "{} asks {peer}, which is not up", self.id);
        let deadline = deadline::QuestionId::of(envelope).deadline;
        let expires = deadline.has_passed(self.own_time(until) + Duration::from_millis(1));
        assert!(expires || until == NEVER, "{id:?} has a later deadline than its call");
        let receiver = envelope.bound_to;
        self.peer_states.check_writer(peer, process_id(receiver));
        audit.questions.address(id, peer, process_id(receiver));
        Attempt {
            receiver,
            msg_id: envelope.msg_id,
            departures: self.peer_states.departures(peer),
            is_sent: false,
            returned: false,
        }
    }

    /// Checks that a call has a reason to pass over each of these peers.
    fn check_none_is_up(&self, id: QuestionId, peers: &[Pid], audit: &Audit) {
        let up = peers.iter().find(|peer| self.can_ask(**peer, audit));
        assert_eq!(up, None, "{id:?} does not ask a peer that is up");
    }

    /// Whether a call has no reason to wait for this peer.
    fn can_ask(&self, peer: Pid, audit: &Audit) -> bool {
        self.peer_states.is_reported_up(peer)
            && self.peer_states.is_acquainted(peer)
            && !audit.endings.stopping.contains(&self.peer_states.reported_process(peer))
            && !audit.endings.draining.contains_key(&self.peer_states.reported_process(peer))
    }

    /// Whether the process that was asked has gone since.
    fn is_gone(&self, peer: Pid, attempt: &Attempt) -> bool {
        self.peer_states.departures(peer) > attempt.departures
    }

    /// Checks that a call has a reason to fail. The audit checks a claim that it has not run.
    fn check_failure(&self, question: &Question, no_answer: &NoAnswer, world: &Context<'_>) {
        let Question { id, peer, until, .. } = *question;
        let now = world.now;
        let candidates = question.call.candidates();
        let was_removed = |pid: &Pid| self.link(*pid).was_removed;
        let has_cause = match (no_answer, &question.attempt) {
            (NoAnswer::TimedOut { pid, .. }, None) => {
                (*pid == peer || candidates.contains(pid)) && now >= until
            }
            (NoAnswer::TimedOut { pid, .. }, Some(_)) => *pid == peer && now >= until,
            (NoAnswer::NoSuchPeer { .. } | NoAnswer::NobodyToAsk, None) => {
                candidates.iter().all(was_removed)
            }
            (NoAnswer::PeerGone { pid, .. }, None) => world.audit.endings.may_finish_a_drain(*pid),
            (NoAnswer::PeerGone { pid, .. }, Some(attempt)) => {
                *pid == peer && (attempt.returned || self.is_gone(peer, attempt))
            }
            (NoAnswer::Returned { pid, .. }, Some(attempt)) => *pid == peer && attempt.returned,
            // The outboxes close before the inbox does.
            (NoAnswer::Ended { .. }, Some(Attempt { is_sent: false, .. })) => {
                self.output.logic.as_ref().is_none_or(|output| output.ending().is_some())
            }
            (NoAnswer::Ended { .. }, _) => !self.is_inbox_open(),
            _ => false,
        };
        assert!(has_cause, "{id:?} fails without a reason: {no_answer}");
        let is_sent = question.attempt.as_ref().is_some_and(|attempt| attempt.is_sent);
        assert!(is_sent || !no_answer.may_have_run(), "{id:?} cannot have run: {no_answer}");
        let could_move_on =
            matches!(no_answer, NoAnswer::PeerGone { .. } | NoAnswer::Returned { .. })
                && !no_answer.may_have_run()
                && !candidates.iter().all(was_removed);
        assert!(!could_move_on, "{id:?} does not move on to {candidates:?}: {no_answer}");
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
                Passed::Unread { peer, question } => {
                    let receiver = process_id(question.bound_to);
                    world.audit.link(self.id, peer).decline(Record::of(&question), receiver);
                }
                Passed::Withheld(envelope) => withheld.push(envelope),
            }
        }
        for envelope in self.shared.answering.take_expired() {
            if envelope.is_question() {
                let record = Record::of(&envelope);
                world.audit.questions.check_has_expired(QuestionId::of(&envelope), world.now);
                world.audit.link(record.writer, self.pid).expire(record, self.id);
            } else {
                withheld.push(envelope);
            }
        }
        for question in std::mem::take(&mut self.app.asking.open) {
            if question.is_unsent() {
                self.keep(question, world.audit);
            } else if let Some(repeated) = self.step(question, world) {
                self.keep(repeated, world.audit);
            }
        }
        for envelope in withheld {
            self.note_withheld(&envelope, world);
        }
        let open = self.app.asking.open.iter().filter(|question| question.is_open()).count();
        assert_eq!(self.shared.questions.open_count(), open, "{}: open questions", self.id);
    }

    /// Keeps a call that waits. Checks that its question is open only if an answer can arrive.
    fn keep(&mut self, question: Question, audit: &Audit) {
        let Question { id, peer, .. } = question;
        if let Some(attempt) = question.attempt.as_ref().filter(|_| question.is_open()) {
            let receiver = process_id(attempt.receiver);
            let is_hopeless =
                self.is_gone(peer, attempt) && !self.awaits_last_ack(peer, receiver, audit);
            let has_ended = !self.is_inbox_open();
            assert!(!is_hopeless && !has_ended && !attempt.returned, "{id:?} is still open");
        }
        self.app.asking.open.push(question);
    }

    /// Whether a process that closes its inbox has said goodbye, but the output thread may still
    /// learn from it that a question is unread.
    fn awaits_last_ack(&self, peer: Pid, process: ProcessId, audit: &Audit) -> bool {
        let mut links = self.output.logic.iter().flat_map(Output::links);
        let link =
            links.find(|link| link.peer().process().is_some_and(|it| it.to_wire() == process));
        let is_known = |link: &Outgoing| {
            link.peer().has_completed_stop()
                || link.peer().has_finished_and_closed() && link.peer().has_left()
        };
        let mut links = self.input.logic.iter().flat_map(Input::links);
        let has_closed = links.any(|link| link.ends().peer == peer && link.has_peer_closed_inbox());
        (audit.endings.stopping.contains(&process) || has_closed)
            && self.peer_states.has_left(peer)
            && !link.is_some_and(is_known)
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
