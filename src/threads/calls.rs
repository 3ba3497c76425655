//! The calls of a server. A *call* is one `ask`, or one `Caller::start`. It sends a *question* to
//! one process of a peer, and ends with exactly one result.
//!
//! A question must never run twice. A call therefore sends another question only if its previous
//! question has provably not run, and never will.
//!
//! Calls have no threads of their own. Whichever thread observes an event locks the [`CallTable`],
//! and advances the calls that the event affects.
//!
//! Most modules here serve the asking side. [`asker_tracker`] lets the answering side find out
//! whether a call still waits, and both sides use [`deadline`] and [`refusal`].

pub(crate) mod asker_tracker;
mod backlog;
mod call;
mod callee;
pub(crate) mod deadline;
mod id;
pub(crate) mod refusal;
mod table;

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use std::{fmt, mem};

use bytes::Bytes;

use self::call::{Call, CallRoute};
pub(crate) use self::call::{CallResult, OnAbsence};
pub(crate) use self::id::{CallId, CallSetId};
#[cfg(test)]
pub(crate) use self::table::inspect::QuestionLogEntry;
pub(crate) use self::table::{CallLimits, CallTable, CallsEndCause};
use crate::id::Pid;
use crate::message::Envelope;
use crate::sync::Mutex;
use crate::threads::calls::deadline::QuestionId;
use crate::threads::reporting::counters::ServerCounters;
use crate::threads::timing::clock::TimeSource;

/// The table of calls, which the application shares with the input and output threads.
pub(crate) struct SharedCallTable {
    table: Mutex<CallTable>,
    /// The clock that also stamps this server's frames.
    clock: Arc<dyn TimeSource>,
    counters: Arc<ServerCounters>,
}

impl SharedCallTable {
    pub(crate) fn new(
        table: CallTable,
        clock: Arc<dyn TimeSource>,
        counters: Arc<ServerCounters>,
    ) -> Arc<Self> {
        Arc::new(Self { table: Mutex::new(table), clock, counters })
    }

    pub(crate) fn lock(&self) -> CallTableGuard<'_> {
        let table = self.table.lock();
        CallTableGuard { table, ended: EndedCalls::default() }
    }

    /// Starts a call, and passes its result to `on_result` when it ends.
    ///
    /// If the call belongs to a `set`, which means that a `Caller` has started it, the output
    /// thread enforces the timeout. Otherwise the thread that waits in `ask` must do so, by calling
    /// [`CallTable::time_out`].
    pub(crate) fn start(
        &self,
        set: Option<CallSetId>,
        candidates: &[Pid],
        on_absence: OnAbsence,
        msg: Bytes,
        timeout: Duration,
        on_result: impl FnOnce(CallResult) + Send + 'static,
    ) -> CallId {
        let set = set.unwrap_or(CallSetId::NONE);
        let route = CallRoute::new(set, candidates, on_absence);
        let call = Call::new(route, msg, timeout, Box::new(on_result), self.clock.now());
        let (id, question) = self.lock().start(set, Box::new(call));
        // Send the question only after the table is unlocked. Sending wakes the output thread,
        // which needs the lock next.
        if let Some(question) = question {
            question.send();
        }
        id
    }

    /// Ends all open calls of a set without a result. Calls that are later started in this set end
    /// at once, also without a result.
    pub(crate) fn abandon(&self, set: CallSetId) {
        // Lock the mutex directly, because `Self::lock` schedules calls when its guard is dropped.
        // Scheduling here could cause deep recursion. After `Results::detach`, it is the end of a
        // set's last call that invokes this method. Scheduling could then end the last call of
        // another detached set, which would invoke this method again, and so on.
        let mut next = self.table.lock().close_set(set);
        while let Some(newest) = next {
            let closures;
            (closures, next) = self.lock().abandon(set, newest);
            drop(closures);
        }
    }

    /// Records that a question leaves its outbox, and returns whether it may be sent. A question
    /// that is no longer open must be dropped.
    pub(crate) fn release(&self, question: &Envelope) -> bool {
        if self.lock().release(question) {
            return true;
        }
        // The question is no longer open, but that need not mean that it has expired. Its call may
        // have failed, or may have replaced it with a new question. So check the deadline.
        if QuestionId::of(question).deadline.has_passed(self.clock.now()) {
            self.counters.update(|stats| stats.expired_questions += 1);
        }
        false
    }
}

impl fmt::Debug for SharedCallTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedCallTable").finish_non_exhaustive()
    }
}

/// A guard for the locked table of calls. Dropping the guard schedules the waiting calls, unlocks
/// the table, and delivers the results of the calls that have ended.
pub(crate) struct CallTableGuard<'a> {
    /// This field comes first, so that the table is unlocked before `ended` is dropped. Dropping
    /// `ended` wakes threads that need the lock next, and can run the application's destructors.
    table: MutexGuard<'a, CallTable>,
    ended: EndedCalls,
}

impl Deref for CallTableGuard<'_> {
    type Target = CallTable;

    fn deref(&self) -> &CallTable {
        &self.table
    }
}

impl DerefMut for CallTableGuard<'_> {
    fn deref_mut(&mut self) -> &mut CallTable {
        &mut self.table
    }
}

impl Drop for CallTableGuard<'_> {
    fn drop(&mut self) {
        self.table.schedule();
        mem::swap(&mut self.ended.0, &mut self.table.ended);
    }
}

#[derive(Default)]
struct EndedCalls(Vec<(Box<Call>, Option<CallResult>)>);

impl Drop for EndedCalls {
    fn drop(&mut self) {
        for (call, result) in self.0.drain(..) {
            if let Some(result) = result {
                call.conclude(result);
            }
        }
    }
}

#[cfg(test)]
mod tests;
