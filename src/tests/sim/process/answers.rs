//! Lets the application respond to the questions of its peers. It answers some of them late, twice
//! or never, and refuses or declines others.

use std::time::Duration;

use crossbeam_channel::TrySendError;

use super::asking::Response;
use super::state::Process;
use crate::message::Envelope;
use crate::server::{AnswerError, outboxes};
use crate::tests::sim::audit::{ANSWERS, Audit, REPLIES};
use crate::tests::sim::context::Context;
use crate::tests::sim::message::{self, Mode, QuestionId};
use crate::tests::sim::plan::up_to;
use crate::threads::calls::refusal;

/// The longest delay of an answer.
const MAX_DELAY: Duration = Duration::from_secs(6);

impl Process {
    /// Decides how often and when to answer the questions that were read. After the faults, each is
    /// answered immediately.
    pub(super) fn schedule_answers(&mut self, world: &mut Context<'_>) {
        for question in std::mem::take(&mut self.app.asking.read) {
            if !world.healed && world.rng.u32(..8) == 0 {
                self.forward(&question, world);
            }
            let times = match world.rng.u32(..8) {
                0 if !world.healed => 0,
                1 => 2,
                _ => 1,
            };
            let declines = !world.healed && world.rng.u32(..6) == 0;
            for _ in 0..times {
                let response = match world.rng.u32(..6) {
                    _ if declines => Response::Decline,
                    0 if !world.healed => Response::Refuse,
                    _ => Response::Answer,
                };
                let delay =
                    if world.rng.bool() { up_to(world.rng, MAX_DELAY) } else { Duration::ZERO };
                self.app.asking.scheduled.push((world.now + delay, question.clone(), response));
            }
        }
    }

    /// Reads the whole inbox, and answers none of its questions.
    pub(crate) fn discard_questions(&mut self, audit: &mut Audit) {
        self.read(usize::MAX, audit);
        self.app.asking.read.clear();
    }

    /// Forwards a question to a peer through the outbox of the mailbox, if there is space.
    fn forward(&mut self, question: &Envelope, world: &mut Context<'_>) {
        let Some(outbox) = self.app.free_outbox() else { return };
        let to = self.draw_peer(world);
        let message = message::forwarded(question, to, self.next_record(), self.draw_length(world));
        if outbox.try_send(message).is_ok() {
            self.handle_sent(to.into(), 0, Mode::Plain, world);
        }
    }

    /// Sends the answers that are due. Those that find no space are tried again later.
    pub(super) fn send_answers(&mut self, world: &mut Context<'_>) {
        for (due, question, response) in std::mem::take(&mut self.app.asking.scheduled) {
            let is_due = world.healed || due <= world.now;
            if !is_due || !self.answer(&question, response, world) {
                self.app.asking.scheduled.push((due, question, response));
            }
        }
    }

    /// Answers through the asker or the mailbox's outbox. Returns `false` if there is no space.
    fn answer(&mut self, question: &Envelope, response: Response, world: &mut Context<'_>) -> bool {
        let id = QuestionId::of(question);
        let to = question.from;
        let bytes = match (world.healed, self.app.asking.echoes) {
            (false, _) => self.draw_length(world),
            (true, false) => QuestionId::LEN,
            (true, true) => question.msg.len(),
        };
        let msg = id.write(self.next_record(), bytes);
        let reply = match response {
            Response::Answer => question.reply(msg),
            Response::Refuse => refusal::reply(question, msg),
            Response::Decline => refusal::reply(question, message::declining(&msg)),
        };
        let kind = match response {
            Response::Answer => outboxes::ResponseKind::Answer,
            Response::Refuse | Response::Decline => outboxes::ResponseKind::Refusal,
        };
        let mailbox = match self.app.free_outbox() {
            Some(outbox) if world.rng.u32(..4) == 0 && !self.app.asking.avoids_mailbox => {
                Some(outbox)
            }
            _ => None,
        };
        let (is_sent, outbox_id) = match (mailbox, &self.app.asking.asker) {
            (Some(outbox), _) => match outbox.try_send(reply) {
                Err(TrySendError::Full(_)) => return false,
                sent => (sent.is_ok(), REPLIES),
            },
            (None, Some(asker)) if !asker.is_awaited(question) => {
                let is_gone =
                    self.peer_states.was_replaced(to, id.asker) || self.peer_states.has_left(to);
                if !is_gone && !self.link(to).was_removed {
                    world.audit.questions.check_has_expired(id, world.now);
                }
                asker.respond(question, kind, |_| reply).expect("a late answer is no error");
                return true;
            }
            (None, Some(asker)) => match asker.respond(question, kind, |_| reply) {
                Err(AnswerError::Full(_)) => return false,
                Err(AnswerError::TooLarge { limit }) => {
                    assert!(bytes > limit as usize, "{id:?} has only {bytes} bytes");
                    return true;
                }
                sent => (sent.is_ok(), ANSWERS),
            },
            (None, None) => return true,
        };
        // Sending fails only if this server has ended.
        if is_sent {
            match response {
                Response::Answer => world.audit.questions.answer(id),
                Response::Refuse => world.audit.questions.refuse(id),
                Response::Decline => world.audit.questions.decline(id, self.id),
            }
            self.handle_sent(
                to.into(),
                outbox_id,
                Mode::ForIncarnation(question.incarnation),
                world,
            );
        }
        true
    }
}
