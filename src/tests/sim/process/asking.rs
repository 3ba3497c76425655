//! The questions that an application asks and answers.

use std::collections::BTreeMap;

use crossbeam_channel::Sender;

use crate::id::Pid;
use crate::message::Envelope;
use crate::server::Asker;
use crate::tests::sim::audit::Audit;
use crate::tests::sim::id::ProcessId;
use crate::tests::sim::message::QuestionId;
use crate::tests::sim::plan::NEVER;
use crate::threads::questions::{Asked, NoAnswer};
use crate::time::Time;

/// The numbers of additional outboxes in the audit. Answers overtake the envelopes in the inbox, so
/// they need numbers of their own. All askers share their outboxes.
pub(super) const REPLIES: u32 = 1_000_000;
pub(super) const QUESTIONS: u32 = 1_000_001;
pub(super) const ANSWERS: u32 = 1_000_002;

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
    /// How many answers arrived, for any question.
    pub(super) answers: usize,
    /// How many questions to ask each peer after the faults.
    pub(crate) final_questions: BTreeMap<Pid, u32>,
    /// The peers that did not answer such a question, and why.
    pub(crate) unanswered: BTreeMap<Pid, NoAnswer>,
}

/// A call of `ask` that has not returned yet.
pub(super) struct Question {
    pub(super) id: QuestionId,
    pub(super) peer: Pid,
    pub(super) bytes: usize,
    /// When the application stops waiting.
    pub(super) until: Time,
    /// `None` while the call waits for the peer to come up.
    pub(super) attempt: Option<Attempt>,
}

/// A question to one process of the peer.
pub(super) struct Attempt {
    pub(super) receiver: ProcessId,
    pub(super) msg_id: i64,
    pub(super) asked: Asked,
    /// The question and its outbox, until there is space in it.
    pub(super) unsent: Option<(Envelope, Sender<Envelope>)>,
    /// How many times a process of the peer had gone when the attempt began.
    pub(super) departures: u64,
    /// Whether the question was undeliverable.
    pub(super) returned: bool,
}

impl Question {
    fn is_unsent(&self) -> bool {
        self.attempt.as_ref().is_none_or(|attempt| attempt.unsent.is_some())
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
        let mut attempts = self.open.iter().flat_map(|question| &question.attempt);
        self.pending_answers() > 0
            || !self.final_questions.is_empty()
            || attempts.any(|attempt| attempt.unsent.is_some())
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
        self.drop_questions(audit, Question::is_unsent);
    }

    pub(super) fn drop_questions(
        &mut self,
        audit: &mut Audit,
        is_dropped: impl Fn(&Question) -> bool,
    ) {
        for question in self.open.iter().filter(|question| is_dropped(question)) {
            audit.questions.fail(question.id, NoAnswer::TIMED_OUT);
        }
        self.open.retain(|question| !is_dropped(question));
    }
}
