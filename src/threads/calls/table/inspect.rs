//! Test-only access to the table of calls, for the simulation.

use std::mem;
use std::sync::MutexGuard;

use bytes::Bytes;
use crossbeam_channel::Sender;

use super::CallTable;
use crate::event::ReturnReason;
use crate::id::Pid;
use crate::message::Envelope;
use crate::threads::calls::SharedCallTable;
use crate::threads::calls::call::Call;

/// A log entry that tells the simulation what became of a question.
#[derive(Debug)]
pub(crate) enum QuestionLogEntry {
    /// A call has chosen a process for this question.
    Asked(Envelope),
    /// A call will ask again, because the table has concluded that its previous question did not
    /// run. The value is the call's message.
    Repeated(Bytes),
    /// An answer arrived, possibly after its call had ended.
    Answer(Envelope),
    /// A question was undeliverable.
    Returned { peer: Pid, question: Envelope, reason: ReturnReason },
    /// A peer that drains or shuts down has not acknowledged a question.
    Unread { peer: Pid, question: Envelope },
    /// A question has left its outbox.
    Released(Envelope),
    /// The peer has gone, or was removed.
    Departed(Pid),
    /// A question was dropped as it left its outbox.
    Withheld(Envelope),
}

pub(crate) struct OpenCall {
    pub(crate) msg: Bytes,
    pub(crate) may_have_run: bool,
    pub(crate) blocked_at: Option<Pid>,
}

impl SharedCallTable {
    /// Works like [`lock`](Self::lock), but schedules no calls.
    pub(crate) fn inspect(&self) -> MutexGuard<'_, CallTable> {
        self.table.lock()
    }
}

impl CallTable {
    /// Returns the entries of the log since the last call, in order.
    pub(crate) fn take_question_log(&mut self) -> Vec<QuestionLogEntry> {
        mem::take(&mut self.question_log)
    }

    /// Returns the calls that have neither ended nor been abandoned.
    pub(crate) fn open_calls(&self) -> Vec<OpenCall> {
        let calls = self.calls.values().filter(|call| call.on_result.is_some());
        let open = calls.map(|call| OpenCall {
            msg: call.msg.clone(),
            may_have_run: call.may_have_run(),
            blocked_at: self.blocked_at(call),
        });
        open.collect()
    }

    /// Returns how many abandoned calls still have a question in flight to this peer.
    pub(crate) fn abandoned_at(&self, peer: Pid) -> usize {
        let abandoned = self.calls.values().filter(|call| call.on_result.is_none());
        abandoned.filter(|call| call.attempt.is_some_and(|attempt| attempt.peer == peer)).count()
    }

    /// Returns the peer at which the queue of a call waits for capacity.
    fn blocked_at(&self, call: &Call) -> Option<Pid> {
        let queue = self.backlog.queues.get(&call.route).filter(|_| call.attempt.is_none())?;
        *self.backlog.parked.get(queue.first()?)?
    }

    /// Returns whether all calls that can proceed have been scheduled.
    pub(crate) fn is_idle(&self) -> bool {
        self.backlog.is_idle()
    }

    /// Makes the table pass each outbox that it opens to `wrap`, and send its questions to the
    /// outbox that `wrap` returns.
    pub(crate) fn wrap_outboxes(
        &mut self,
        wrap: impl Fn(Sender<Envelope>) -> Sender<Envelope> + Send + 'static,
    ) {
        let open = mem::replace(&mut self.open_outbox, Box::new(|_| unreachable!()));
        self.open_outbox = Box::new(move |peer| wrap(open(peer)));
    }
}
