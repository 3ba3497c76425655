//! Proposed commands that wait for their responses.

use std::collections::VecDeque;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::applier::Response;
use crate::histogram::Histogram;

/// How many commands may wait for their responses.
pub(crate) const MAX_COUNT: usize = 1 << 18;

/// How many bytes the commands that wait for their responses may have.
pub(crate) const MAX_BYTES: usize = 128 << 20;

/// The commands of this process that wait for their responses, in order.
#[derive(Debug, Default)]
pub(crate) struct Submissions {
    state: Mutex<State>,
    /// How long the responses have taken.
    times: Histogram,
}

#[derive(Debug, Default)]
struct State {
    /// The commands that the engine has not taken yet.
    fresh: Vec<Bytes>,
    /// The commands without a response.
    waiting: VecDeque<Waiting>,
    /// How many commands have a response.
    answered: u64,
    /// The sum of the sizes of the waiting commands.
    bytes: usize,
    has_ended: bool,
}

#[derive(Debug)]
struct Waiting {
    slot: Arc<Slot>,
    size: usize,
    /// When the command was submitted. Of commands that come at the same time, only the first one has this.
    since: Option<Instant>,
}

/// Why a command was not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Busy,
    Ended,
}

impl Submissions {
    /// Adds a command. Also returns whether the engine must be woken up.
    pub(crate) fn submit(&self, command: Bytes) -> Result<(Pending, bool), Refusal> {
        let mut state = self.lock();
        if state.has_ended {
            return Err(Refusal::Ended);
        }
        let size = command.len();
        if state.waiting.len() >= MAX_COUNT || state.bytes + size > MAX_BYTES {
            return Err(Refusal::Busy);
        }
        let since = state.fresh.is_empty().then(Instant::now);
        let slot = Arc::new(Slot::default());
        state.waiting.push_back(Waiting { slot: Arc::clone(&slot), size, since });
        state.bytes += size;
        state.fresh.push(command);
        Ok((Pending(slot), state.fresh.len() == 1))
    }

    /// Takes the commands since the last call.
    pub(crate) fn take_fresh(&self) -> Vec<Bytes> {
        mem::take(&mut self.lock().fresh)
    }

    /// Passes responses to the threads that wait for them. They have the numbers of their commands, in
    /// order.
    pub(crate) fn answer(&self, responses: Vec<Response>) {
        if responses.is_empty() {
            return;
        }
        let mut slots = Vec::with_capacity(responses.len());
        let mut state = self.lock();
        for (number, response) in responses {
            // After a restored snapshot, some responses arrive again.
            if number != state.answered + 1 {
                continue;
            }
            let Some(waiting) = state.waiting.pop_front() else { break };
            state.answered = number;
            state.bytes -= waiting.size;
            slots.push((waiting, response));
        }
        drop(state);
        for (Waiting { slot, since, .. }, response) in slots {
            if let Some(since) = since {
                self.times.add(since.elapsed());
            }
            slot.end(Outcome::Answered(response));
        }
    }

    /// Ends all calls.
    pub(crate) fn end(&self) {
        let mut state = self.lock();
        state.has_ended = true;
        let waiting = mem::take(&mut state.waiting);
        drop(state);
        for Waiting { slot, .. } in waiting {
            slot.end(Outcome::Ended);
        }
    }

    /// Returns how long the responses have taken.
    #[cfg(feature = "prometheus")]
    pub(crate) fn times(&self) -> &Histogram {
        &self.times
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The place of a response.
#[derive(Debug, Default)]
struct Slot(Mutex<Outcome>);

#[derive(Debug, Default)]
enum Outcome {
    #[default]
    Open,
    /// A thread waits for the response.
    Awaited(Thread),
    Answered(Bytes),
    Ended,
}

impl Slot {
    fn end(&self, outcome: Outcome) {
        let before = mem::replace(&mut *self.lock(), outcome);
        if let Outcome::Awaited(thread) = before {
            thread.unpark();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Outcome> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A proposed command that waits for its response.
#[derive(Debug)]
pub(crate) struct Pending(Arc<Slot>);

impl Pending {
    /// Waits for the response. Returns `Ok(None)` if the server has ended before, and `Err` if the time
    /// is over.
    pub(crate) fn wait(self, timeout: Duration) -> Result<Option<Bytes>, Self> {
        // A longer timeout than the clock can hold has no end.
        let deadline = Instant::now().checked_add(timeout);
        loop {
            let mut outcome = self.0.lock();
            match mem::take(&mut *outcome) {
                Outcome::Answered(response) => return Ok(Some(response)),
                Outcome::Ended => return Ok(None),
                Outcome::Open | Outcome::Awaited(_) => {}
            }
            let left =
                deadline.map_or(timeout, |end| end.saturating_duration_since(Instant::now()));
            if left.is_zero() {
                drop(outcome);
                return Err(self);
            }
            *outcome = Outcome::Awaited(thread::current());
            drop(outcome);
            thread::park_timeout(left);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(size: usize) -> Bytes {
        Bytes::from(vec![0; size])
    }

    #[test]
    fn responses_reach_the_threads_that_wait() {
        let submissions = Submissions::default();
        let pending: Vec<Pending> =
            (0..3).map(|_| submissions.submit(command(1)).unwrap().0).collect();
        assert_eq!(submissions.take_fresh().len(), 3);
        thread::scope(|scope| {
            let waiting = pending
                .into_iter()
                .map(|pending| scope.spawn(|| pending.wait(Duration::MAX).unwrap().unwrap()));
            let waiting: Vec<_> = waiting.collect();
            submissions.answer(vec![(1, Bytes::from("one")), (2, Bytes::from("two"))]);
            submissions.answer(vec![(2, Bytes::from("again")), (3, Bytes::from("three"))]);
            let answers: Vec<Bytes> =
                waiting.into_iter().map(|thread| thread.join().unwrap()).collect();
            assert_eq!(answers, ["one", "two", "three"]);
        });
        assert!(submissions.lock().waiting.is_empty());
    }

    #[test]
    fn a_timeout_returns_the_pending_command() {
        let submissions = Submissions::default();
        let (pending, _) = submissions.submit(command(1)).unwrap();
        let pending = pending.wait(Duration::ZERO).unwrap_err();
        submissions.answer(vec![(1, Bytes::from("late"))]);
        assert_eq!(pending.wait(Duration::ZERO).unwrap().unwrap(), "late");
    }

    #[test]
    fn a_full_queue_refuses_commands() {
        let submissions = Submissions::default();
        let half = command(MAX_BYTES / 2);
        assert!(submissions.submit(half.clone()).is_ok() && submissions.submit(half).is_ok());
        assert_eq!(submissions.submit(command(1)).unwrap_err(), Refusal::Busy);
        submissions.answer(vec![(1, Bytes::new())]);
        assert!(submissions.submit(command(1)).is_ok());
    }

    #[test]
    fn the_end_wakes_all_threads() {
        let submissions = Submissions::default();
        let (pending, must_wake) = submissions.submit(command(1)).unwrap();
        assert!(must_wake);
        submissions.end();
        assert!(pending.wait(Duration::MAX).unwrap().is_none());
        assert_eq!(submissions.submit(command(1)).unwrap_err(), Refusal::Ended);
    }
}
