//! Gathers the linearizable reads into batches, and keeps them until they may run.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::signal::Signal;
use super::slot::{Claim, Completion, MAX_HOLD, Slot};
use crate::consensus::ReadNumber;
use crate::engine::{GateChange, Refusal};

/// The queue in which linearizable reads form batches. The engine needs only one request to the
/// leader for a whole batch. A new batch is held back until the earlier batches are complete, but
/// for no longer than [`MAX_HOLD`].
#[derive(Debug)]
pub(crate) struct ReadQueue {
    state: Mutex<State>,
    engine: Signal,
}

#[derive(Debug, Default)]
struct State {
    /// The slot of the batch that new reads join, which the engine has not begun yet. `count` is
    /// the size of this batch.
    fresh: Arc<Slot>,
    count: usize,
    /// The batches that the engine has begun, oldest first, each with the number that the engine
    /// assigned to it.
    begun: Vec<(ReadNumber, Arc<Slot>)>,
    /// How much longer the `fresh` batch is held back while it waits for the `begun` batches to
    /// complete.
    hold: Duration,
    is_closed: bool,
}

impl ReadQueue {
    pub(crate) fn new(engine: Signal) -> Self {
        Self { state: Mutex::default(), engine }
    }

    pub(crate) fn submit(&self) -> Claim {
        let mut state = self.state.lock();
        let claim = state.fresh.claim(state.count);
        state.count += 1;
        drop(state);
        if claim.is_first() {
            self.engine.notify();
        }
        claim
    }

    /// Returns whether any read is still waiting, either for the leader or for the state machine.
    pub(crate) fn are_waiting(&self) -> bool {
        let state = self.state.lock();
        !state.is_closed && (state.count > 0 || !state.begun.is_empty())
    }

    /// Advances the time by `elapsed`. If a batch is then due, this calls `begin`, which must start
    /// a read in the engine and return the number of that read.
    pub(crate) fn poll(&self, elapsed: Duration, begin: impl FnOnce() -> ReadNumber) {
        let state = &mut *self.state.lock();
        state.hold = state.hold.saturating_sub(elapsed);
        if state.count == 0 || !state.hold.is_zero() || state.is_closed {
            return;
        }
        // Before the vector grows, remove the batches whose callers have all given up. No batch
        // completes while there is no leader, so such batches would otherwise pile up.
        if state.begun.len() == state.begun.capacity() {
            state.begun.retain(|(_, slot)| Arc::strong_count(slot) > 1);
        }
        let number = begin();
        let slot = mem::take(&mut state.fresh);
        state.begun.push((number, slot));
        state.count = 0;
        state.hold = MAX_HOLD;
    }

    /// Returns how long it is until the next batch is due, or `None` if no batch is waiting to
    /// begin.
    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        let state = self.state.lock();
        (state.count > 0 && !state.is_closed).then_some(state.hold)
    }

    /// Completes all batches whose number is at most `ready`, so that their callers can read the
    /// state.
    pub(crate) fn complete(&self, ready: ReadNumber) {
        let mut state = self.state.lock();
        let count = state.begun.partition_point(|(number, _)| *number <= ready);
        let completed: Vec<_> = state.begun.drain(..count).collect();
        if state.begun.is_empty() {
            state.hold = Duration::ZERO;
        }
        drop(state);
        for (_, slot) in completed {
            slot.fill(Completion::Readable);
        }
    }

    /// Fails all current and future reads if this server's state has diverged from that of the
    /// cluster. Any other reason to refuse requests applies only to commands, and is ignored here.
    pub(crate) fn change_gate(&self, change: &GateChange) {
        if change.refusal == Some(Refusal::Diverged) {
            self.fail_all(|| Completion::Refused(Refusal::Diverged));
        }
    }

    /// Fails all current and future reads. This is called when the server stops.
    pub(super) fn close(&self) {
        self.fail_all(|| Completion::Stopped);
    }

    /// Completes all current and future reads with `result`. Future reads get the result because
    /// they join the `fresh` batch, whose slot is filled here and never replaced again.
    fn fail_all(&self, result: impl Fn() -> Completion) {
        let mut state = self.state.lock();
        state.is_closed = true;
        let begun = mem::take(&mut state.begun);
        let fresh = Arc::clone(&state.fresh);
        drop(state);
        for (_, slot) in begun {
            slot.fill(result());
        }
        fresh.fill(result());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_does_not_join_a_batch_that_has_begun() {
        let reads = ReadQueue::new(Signal::new().0);
        let first = reads.submit();
        reads.poll(Duration::ZERO, || ReadNumber(1));
        let second = reads.submit();
        reads.poll(MAX_HOLD / 2, || unreachable!("the batch waits for the first one"));
        reads.poll(reads.poll_timeout().unwrap(), || ReadNumber(2));
        let third = reads.submit();
        reads.complete(ReadNumber(1));
        assert_eq!([first, second, third].map(|claim| claim.is_ready()), [true, false, false]);
        reads.complete(ReadNumber(2));
        assert_eq!(reads.poll_timeout(), Some(Duration::ZERO));
    }

    #[test]
    fn abandoned_reads_take_no_memory_and_the_others_end_with_the_server() {
        let reads = ReadQueue::new(Signal::new().0);
        let waiting = reads.submit();
        for number in 0..1_000 {
            drop(reads.submit());
            reads.poll(MAX_HOLD, || ReadNumber(number));
        }
        assert!(reads.state.lock().begun.len() < 10);
        reads.close();
        assert!(waiting.is_ready() && reads.submit().is_ready());
    }
}
