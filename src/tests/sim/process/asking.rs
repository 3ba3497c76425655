//! The questions that an application asks and answers.

use std::collections::BTreeMap;
use std::time::Duration;

use crossbeam_channel::Sender;

use crate::event::ReturnReason;
use crate::id::Pid;
use crate::message::Envelope;
use crate::server::Asker;
use crate::tests::sim::audit::Audit;
use crate::tests::sim::message::{QuestionId, Record};
use crate::tests::sim::plan::NEVER;
use crate::threads::questions::{Asked, NoAnswer};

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
    pub(super) scheduled: Vec<(Duration, Envelope)>,
    /// The questions that returned in events, and why.
    pub(super) returned: Vec<(QuestionId, ReturnReason)>,
    /// Whether all answers go through the asker, and none through the outbox of the mailbox.
    pub(crate) avoids_mailbox: bool,
    /// How many answers arrived, for any question.
    pub(super) answers: usize,
    /// How many questions to ask each peer after the faults.
    pub(crate) final_questions: BTreeMap<Pid, u32>,
    /// The peers that did not answer such a question, and why.
    pub(crate) unanswered: BTreeMap<Pid, NoAnswer>,
}

/// A question that the application asked and still holds.
pub(super) struct Question {
    pub(super) id: QuestionId,
    pub(super) peer: Pid,
    /// The `msg_id` of the question.
    pub(super) msg_id: i64,
    pub(super) asked: Asked,
    /// The question and its outbox, until there is space in it.
    pub(super) unsent: Option<(Envelope, Sender<Envelope>)>,
    /// Its number among all envelopes of the process.
    pub(super) record: Record,
    pub(super) bytes: usize,
    /// When the application stops waiting.
    pub(super) until: Duration,
    /// How many times a process of the peer had gone when the question was asked.
    pub(super) departures: u64,
    /// Whether the question was undeliverable.
    pub(super) returned: bool,
    /// Whether the result is known.
    pub(super) completed: bool,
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

    /// Whether there is something to put in the outboxes.
    pub(super) fn is_busy(&self) -> bool {
        let unsent = |question: &Question| question.unsent.is_some();
        self.pending_answers() > 0
            || !self.final_questions.is_empty()
            || self.open.iter().any(unsent)
    }

    /// Whether the application waits for an answer that must arrive.
    pub(crate) fn awaits_final_answers(&self) -> bool {
        let waits = |question: &Question| question.until == NEVER && !question.completed;
        !self.final_questions.is_empty() || self.open.iter().any(waits)
    }

    /// Stops asking and answering. Questions in flight may still be answered.
    pub(super) fn leave(&mut self, audit: &mut Audit) {
        self.asker = None;
        self.read.clear();
        self.scheduled.clear();
        self.final_questions.clear();
        self.drop_questions(audit, |question| question.unsent.is_some());
    }

    pub(super) fn drop_questions(
        &mut self,
        audit: &mut Audit,
        is_dropped: impl Fn(&Question) -> bool,
    ) {
        for question in self.open.iter().filter(|question| is_dropped(question)) {
            audit.questions.abandon(question.id);
        }
        self.open.retain(|question| !is_dropped(question));
    }
}
