//! The questions that an application asks and answers.

use std::collections::BTreeMap;

use crate::id::{Incarnation, Pid};
use crate::message::Envelope;
use crate::server::Asker;
use crate::server::NoAnswer;
use crate::server::call::{Call, Stage};
use crate::tests::sim::audit::Audit;
use crate::tests::sim::message::QuestionId;
use crate::tests::sim::plan::NEVER;
use crate::time::Time;

/// The questions that the application asks, and those that it must answer.
#[derive(Default)]
pub(crate) struct Asking {
    pub(super) asker: Option<Asker>,
    /// How many askers were created.
    pub(super) askers: u32,
    pub(super) asked: u64,
    pub(super) open: Vec<Question>,
    /// The questions that were read and not handled yet.
    pub(super) read: Vec<Envelope>,
    /// The questions that will be answered, and when.
    pub(super) scheduled: Vec<(Time, Envelope)>,
    /// Whether all answers go through the asker, and none through the outbox of the mailbox.
    pub(crate) avoids_mailbox: bool,
    /// Whether the answers after the faults are as long as their questions, instead of short.
    pub(crate) echoes: bool,
    /// How many answers arrived, for any question.
    pub(super) answers: usize,
    /// How many questions to ask each peer after the faults.
    pub(crate) final_questions: BTreeMap<Pid, u32>,
    /// The peers that did not answer such a question, and why.
    pub(crate) unanswered: BTreeMap<Pid, NoAnswer>,
}

/// A call of `ask_any` that has not returned yet.
pub(super) struct Question {
    pub(super) call: Call<'static>,
    pub(super) id: QuestionId,
    /// The peer that got the latest question, or else the preferred one.
    pub(super) peer: Pid,
    pub(super) bytes: usize,
    /// When the call must time out.
    pub(super) until: Time,
    /// `None` while the call waits for the peer to come up.
    pub(super) attempt: Option<Attempt>,
}

/// What the checks know about a question to one process of the peer.
pub(super) struct Attempt {
    pub(super) receiver: Incarnation,
    pub(super) msg_id: i64,
    /// How many times a process of the peer had gone when the attempt began.
    pub(super) departures: u64,
    /// Whether the question was put in its outbox.
    pub(super) is_sent: bool,
    /// Whether the question was undeliverable.
    pub(super) returned: bool,
}

impl Question {
    pub(super) fn is_unsent(&self) -> bool {
        !matches!(self.call.stage(), Stage::Answer(_))
    }

    /// Whether the server's table of open questions must have an entry for the call.
    pub(super) fn is_open(&self) -> bool {
        match self.call.stage() {
            Stage::Peer => false,
            Stage::Space { asked, .. } | Stage::Answer(asked) => asked.is_open(),
        }
    }

    /// Whether the question has this envelope under way, rather than a repetition of it.
    pub(super) fn is_attempted_with(&self, envelope: &Envelope) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.msg_id == envelope.msg_id)
    }
}

impl Asking {
    /// Whether the application holds an asker, which counts as an outbox.
    pub(super) fn holds_outbox(&self) -> bool {
        self.asker.is_some()
    }

    /// How many questions still await an answer.
    pub(crate) fn pending_answers(&self) -> usize {
        self.read.len() + self.scheduled.len()
    }

    /// The peer of each call whose question is not in an outbox yet.
    pub(crate) fn unsent_calls(&self) -> impl Iterator<Item = Pid> {
        self.open.iter().filter(|question| question.is_unsent()).map(|question| question.peer)
    }

    /// Whether there is something to put in the outboxes.
    pub(super) fn is_busy(&self) -> bool {
        let mut stages = self.open.iter().map(|question| question.call.stage());
        self.pending_answers() > 0
            || !self.final_questions.is_empty()
            || stages.any(|stage| matches!(stage, Stage::Space { .. }))
    }

    /// Whether the application waits for an answer that must arrive.
    pub(crate) fn awaits_final_answers(&self) -> bool {
        let waits = |question: &Question| question.until == NEVER;
        !self.final_questions.is_empty() || self.open.iter().any(waits)
    }

    /// Stops asking and answering. Questions in flight may still be answered.
    pub(super) fn leave(&mut self, audit: &mut Audit) {
        self.asker = None;
        self.read.clear();
        self.scheduled.clear();
        self.final_questions.clear();
        for question in self.open.iter().filter(|question| question.is_unsent()) {
            audit.questions.fail(question.id, NoAnswer::ENDED_UNSENT);
        }
        self.open.retain(|question| !question.is_unsent());
    }
}
