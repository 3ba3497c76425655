//! The linearizable reads that wait for the engine.

use std::mem;
use std::sync::Arc;

use parking_lot::Mutex;

use super::shared::Signal;
use super::slot::Slot;
use crate::machine::Outcome;

/// The number of a read that the engine has not begun yet.
const FRESH: u64 = u64::MAX;

/// All reads of one turn share a number, so the engine asks the leader once for them.
#[derive(Debug, Default)]
pub(crate) struct Reads(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The reads with their numbers, in order.
    waiting: Vec<(u64, Arc<Slot>)>,
    is_closed: bool,
}

impl Reads {
    pub(crate) fn submit(&self, engine: &Signal) -> Arc<Slot> {
        let slot = Slot::new();
        let mut state = self.0.lock();
        // Without a leader, the reads of callers that have given up would pile up.
        if state.waiting.len() == state.waiting.capacity() {
            state.waiting.retain(|(_, slot)| Arc::strong_count(slot) > 1);
        }
        if state.is_closed {
            slot.fill(None);
        } else {
            state.waiting.push((FRESH, Arc::clone(&slot)));
        }
        drop(state);
        engine.notify();
        slot
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().waiting.is_empty()
    }

    /// Gives the new reads a number, if there are any.
    pub(super) fn begin(&self, next_number: impl FnOnce() -> u64) {
        let waiting = &mut self.0.lock().waiting;
        let begun = waiting.partition_point(|(number, _)| *number != FRESH);
        if begun < waiting.len() {
            let next = next_number();
            waiting[begun..].iter_mut().for_each(|(number, _)| *number = next);
        }
    }

    /// Lets the reads up to a number run.
    pub(super) fn complete(&self, ready: u64) {
        let mut state = self.0.lock();
        let count = state.waiting.partition_point(|(number, _)| *number <= ready);
        let completed: Vec<_> = state.waiting.drain(..count).collect();
        drop(state);
        completed.iter().for_each(|(_, slot)| slot.fill(Some(Outcome::unit())));
    }

    /// Fails all waiting and later reads.
    pub(super) fn close(&self) {
        let state =
            mem::replace(&mut *self.0.lock(), State { is_closed: true, ..State::default() });
        state.waiting.iter().for_each(|(_, slot)| slot.fill(None));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_read_does_not_share_the_number_of_an_earlier_turn() {
        let (reads, (engine, _)) = (Reads::default(), Signal::new());
        let first = reads.submit(&engine);
        reads.begin(|| 1);
        let second = reads.submit(&engine);
        reads.begin(|| 2);
        let third = reads.submit(&engine);
        reads.complete(1);
        let ready = [first, second, third].map(|slot| slot.wait(Duration::ZERO).is_ready());
        assert_eq!(ready, [true, false, false]);
    }

    #[test]
    fn abandoned_reads_take_no_memory() {
        let (reads, (engine, _)) = (Reads::default(), Signal::new());
        (0..1_000).for_each(|_| drop(reads.submit(&engine)));
        assert!(reads.0.lock().waiting.len() < 10);
    }
}
