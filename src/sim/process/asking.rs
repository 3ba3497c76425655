//! The questions that an application asks and answers.

use std::collections::BTreeMap;
use std::time::Duration;

use crossbeam_channel::Sender;

use super::NEVER;
use crate::event::Reason;
use crate::id::Pid;
use crate::message::Envelope;
use crate::server::Asker;
use crate::sim::audit::Audit;
use crate::sim::message::{QuestionId, Record};
use crate::threads::questions::{Asked, NoAnswer};

/// The numbers of further outboxes in the model. Answers overtake the envelopes in the inbox, so
/// they need numbers of their own. Each asker has one number for questions and one for answers.
pub(super) const REPLIES: u32 = 1_000_000;
const ASKERS: u32 = 1_000_001;

/// The questions that the application asks, and those that it has to answer.
#[derive(Default)]
pub(in crate::sim) struct Asking {
    pub(super) asker: Option<Asker>,
    /// How many askers were created.
    pub(super) askers: u32,
    pub(super) asked: u64,
    pub(super) open: Vec<Question>,
    /// The questions that were read and not handled yet.
    pub(super) read: Vec<Envelope>,
    /// The questions that will be answered, and when.
    pub(super) owed: Vec<(Duration, Envelope)>,
    /// The questions that returned in events, and why.
    pub(super) returned: Vec<(QuestionId, Reason)>,
    /// How many answers have arrived, for any question.
    pub(super) answers: usize,
    /// How many questions to ask each peer although all is calm.
    pub(in crate::sim) inquiries: BTreeMap<Pid, u32>,
    /// The peers that did not answer such a question, and why.
    pub(in crate::sim) silent: BTreeMap<Pid, NoAnswer>,
}

/// A question that the application has asked and not dropped.
pub(super) struct Question {
    pub(super) id: QuestionId,
    pub(super) peer: Pid,
    /// The `msg_id` of the question.
    pub(super) msg_id: i64,
    pub(super) asked: Asked,
    /// The question and its outbox, until there is room in it.
    pub(super) unsent: Option<(Envelope, Sender<Envelope>)>,
    /// The number of the outbox.
    pub(super) lane: u32,
    /// Its number among all envelopes of the process.
    pub(super) record: Record,
    pub(super) bytes: usize,
    /// When the application stops waiting.
    pub(super) until: Duration,
    /// How many times a process of the peer had gone when the question was asked.
    pub(super) departures: u64,
    /// Whether the question was undeliverable.
    pub(super) came_back: bool,
    /// Whether the result is known.
    pub(super) is_over: bool,
}

impl Asking {
    /// Whether the asker or a question keeps an outbox open.
    pub(super) fn holds_outbox(&self) -> bool {
        self.asker.is_some() || self.open.iter().any(|question| question.unsent.is_some())
    }

    /// The numbers of the outboxes for questions and for answers.
    pub(super) fn lanes(&self) -> (u32, u32) {
        let questions = ASKERS + 2 * self.askers;
        (questions, questions + 1)
    }

    /// How many questions still have to be answered.
    pub(in crate::sim) fn owes(&self) -> usize {
        self.read.len() + self.owed.len()
    }

    /// Whether there is something to put in the outboxes.
    pub(super) fn is_busy(&self) -> bool {
        let unsent = |question: &Question| question.unsent.is_some();
        self.owes() > 0 || !self.inquiries.is_empty() || self.open.iter().any(unsent)
    }

    /// Whether the application waits for an answer that must arrive.
    pub(in crate::sim) fn is_inquiring(&self) -> bool {
        let waits = |question: &Question| question.until == NEVER && !question.is_over;
        !self.inquiries.is_empty() || self.open.iter().any(waits)
    }

    /// Stops asking and answering. Questions in flight may still be answered.
    pub(super) fn leave(&mut self, audit: &mut Audit) {
        self.asker = None;
        self.read.clear();
        self.owed.clear();
        self.inquiries.clear();
        self.drop_questions(audit, |question| question.unsent.is_some());
    }

    pub(super) fn drop_questions(
        &mut self,
        audit: &mut Audit,
        is_dropped: impl Fn(&Question) -> bool,
    ) {
        self.open.retain(|question| {
            let dropped = is_dropped(question);
            if dropped {
                audit.questions.abandon(question.id);
            }
            !dropped
        });
    }
}
