//! Tracks every question: the process that it reached, and the result that the asker got.

use std::collections::BTreeMap;

use crate::id::Pid;
use crate::message::Envelope;
use crate::tests::sim::id::{ProcessId, process_id};
use crate::tests::sim::message::QuestionId;
use crate::threads::questions::NoAnswer;

/// Checks every question. A violated guarantee fails the test.
#[derive(Default)]
pub(crate) struct QuestionAudit {
    questions: BTreeMap<QuestionId, Question>,
}

struct Question {
    peer: Pid,
    /// The process that the question is for.
    receiver: ProcessId,
    /// Whether this process read the question.
    reached: bool,
    /// Whether this process sent an answer.
    answered: bool,
    /// Whether the asker no longer waits.
    completed: bool,
}

impl QuestionAudit {
    fn question(&mut self, id: QuestionId) -> &mut Question {
        self.questions.get_mut(&id).unwrap_or_else(|| panic!("{id:?} was never asked"))
    }

    /// Records a question to the current process of a peer.
    pub(crate) fn open(&mut self, id: QuestionId, peer: Pid, receiver: ProcessId) {
        let question =
            Question { peer, receiver, reached: false, answered: false, completed: false };
        let previous = self.questions.insert(id, question);
        assert!(previous.is_none(), "{id:?} is asked twice");
    }

    /// Records that a question was read from an inbox.
    pub(crate) fn reach(&mut self, id: QuestionId, at: ProcessId) {
        let question = self.question(id);
        assert_eq!(at, question.receiver, "{id:?} is for another process");
        assert!(!question.reached, "{id:?} reached {at} twice");
        question.reached = true;
    }

    /// Records that an answer was put in an outbox.
    pub(crate) fn answer(&mut self, id: QuestionId) {
        self.question(id).answered = true;
    }

    /// Records the result that the asker gets.
    pub(crate) fn complete(&mut self, id: QuestionId, result: &Result<Envelope, NoAnswer>) {
        let question = self.question(id);
        assert!(!question.completed, "{id:?} gets {result:?}, but was over");
        question.completed = true;
        let Ok(answer) = result else { return };
        assert_eq!(QuestionId::of(answer), id, "the answer belongs to another question");
        assert!(question.reached && question.answered, "{id:?} was not answered: {answer:?}");
        let from = (answer.from, process_id(answer.incarnation));
        assert_eq!(from, (question.peer, question.receiver), "another process answered {id:?}");
    }

    /// Records that the asker no longer waits.
    pub(crate) fn abandon(&mut self, id: QuestionId) {
        self.question(id).completed = true;
    }

    /// Checks an acknowledged answer. The asker itself must be the process that acknowledged it,
    /// and must no longer be waiting.
    pub(crate) fn acknowledge(&mut self, id: QuestionId, by: ProcessId) {
        assert_eq!(by, id.asker, "another process acknowledged the answer to {id:?}");
        assert!(self.question(id).completed, "the answer to {id:?} was lost");
    }
}
