//! Answers questions from peers: some of them late, twice or never.

use std::time::Duration;

use crossbeam_channel::TrySendError;

use super::Process;
use super::asking::REPLIES;
use crate::message::Envelope;
use crate::sim::message::{self, Mode, QuestionId, Record};
use crate::sim::plan::up_to;
use crate::sim::world::Context;

/// The longest delay of an answer.
const LATE: Duration = Duration::from_secs(6);

/// There is no room for an answer.
struct Full;

impl Process {
    /// Decides how often and when to answer the questions that were read. If `calm` is set, each is
    /// answered immediately.
    pub(super) fn take_up_questions(&mut self, calm: bool, world: &mut Context<'_>) {
        for question in std::mem::take(&mut self.app.asking.read) {
            if !calm && world.rng.u32(..8) == 0 {
                self.forward(&question, world);
            }
            let times = match world.rng.u32(..8) {
                0 if !calm => 0,
                1 => 2,
                _ => 1,
            };
            for _ in 0..times {
                let late = if world.rng.bool() { up_to(world.rng, LATE) } else { Duration::ZERO };
                self.app.asking.owed.push((world.now + late, question.clone()));
            }
        }
    }

    /// Forwards a question to a peer through the outbox of the mailbox, if there is room.
    fn forward(&mut self, question: &Envelope, world: &mut Context<'_>) {
        let outbox = self.app.outbox.as_ref().filter(|_| self.app.unsent.is_none());
        let Some(outbox) = outbox else { return };
        let to = self.links[world.rng.usize(..self.links.len())].peer;
        let record = Record { writer: self.id, serial: self.app.written };
        let message = message::forwarded(question, to, record, self.draw_length(world));
        if outbox.try_send(message).is_ok() {
            self.note_sent(to, 0, Mode::None, world);
        }
    }

    /// Sends the answers that are due. Those that find no room are tried again later.
    pub(super) fn send_answers(&mut self, calm: bool, world: &mut Context<'_>) {
        for (due, question) in std::mem::take(&mut self.app.asking.owed) {
            let is_due = calm || due <= world.now;
            if !is_due || self.answer(&question, calm, world).is_err() {
                self.app.asking.owed.push((due, question));
            }
        }
    }

    /// Answers through the asker, or through the outbox of the mailbox. Fails if there is no room.
    fn answer(
        &mut self,
        question: &Envelope,
        calm: bool,
        world: &mut Context<'_>,
    ) -> Result<(), Full> {
        let (id, to) = (QuestionId::of(question), question.from);
        let bytes = if calm { QuestionId::LEN } else { self.draw_length(world) };
        let msg = id.write(Record { writer: self.id, serial: self.app.written }, bytes);
        let aside = self.app.outbox.as_ref().filter(|_| self.app.unsent.is_none());
        let aside = aside.filter(|_| world.rng.u32(..4) == 0);
        let (sent, lane) = match (aside, &self.app.asking.asker) {
            (Some(outbox), _) => (outbox.try_send(question.reply(msg)), REPLIES),
            (None, Some(asker)) => (asker.answer(question, msg), self.app.asking.lanes().1),
            (None, None) => return Ok(()),
        };
        match sent {
            Ok(()) => {
                world.audit.questions.answer(id);
                self.note_sent(to, lane, Mode::ForSession(question.session), world);
                Ok(())
            }
            Err(TrySendError::Full(_)) => Err(Full),
            // The asker no longer waits for the answer, or this server has ended.
            Err(TrySendError::Disconnected(_)) => Ok(()),
        }
    }
}
