//! Lets threads and tasks wait until the state machine changes.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::slot::{Claim, Completion, Slot};
use crate::id::Index;

/// Limits how often waiting callers are woken. After waking `n` waiters, the apply thread lets
/// `n - 1` times this duration pass before it wakes any again, which allows about 10,000 wake-ups
/// per second in total. Waking every waiter after every change would leave little CPU time for
/// commands.
const PAUSE_PER_WAITER: Duration = Duration::from_micros(100);

/// Tracks how far the state machine has applied the log, and which callers are waiting for it to
/// apply more.
///
/// The apply thread wakes all waiters together, which is called an *announcement*. That thread also
/// times the pauses between announcements, so a waiting task needs no timer of its own. A slow
/// waiter misses intermediate changes, and never holds up the state machine.
#[derive(Debug, Default)]
pub(crate) struct Changes(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The last entry that the state machine applied.
    applied: Index,
    /// The value of `applied` at the last announcement.
    announced: Index,
    /// The slot on which callers wait for the next announcement. Each caller needs a distinct
    /// position in the slot, which is taken from the counter `claims`.
    slot: Arc<Slot>,
    claims: usize,
    paused_until: Option<Instant>,
    is_closed: bool,
}

impl Changes {
    pub(crate) fn applied(&self) -> Index {
        self.0.lock().applied
    }

    /// Returns a claim on which the caller can wait for a change after `index`. The claim is ready
    /// at once if a later index has already been announced. Otherwise it becomes ready at the next
    /// announcement.
    pub(crate) fn since(&self, index: Index) -> Claim {
        let mut state = self.0.lock();
        if state.announced > index && !state.is_closed {
            return Claim::completed(Completion::Readable);
        }
        let claim = state.slot.claim(state.claims);
        state.claims += 1;
        claim
    }

    pub(super) fn handle_applied(&self, index: Index) {
        self.0.lock().applied = index;
    }

    /// Wakes the waiters if entries were applied since the last announcement. If the pause after
    /// that announcement is not over yet, this wakes nobody, and returns the time at which the
    /// caller must try again.
    pub(super) fn announce(&self, now: Instant) -> Option<Instant> {
        let mut state = self.0.lock();
        if state.announced == state.applied || state.is_closed {
            return None;
        }
        if state.paused_until.is_some_and(|end| now < end) {
            return state.paused_until;
        }
        state.announced = state.applied;
        let waiters = Arc::strong_count(&state.slot) - 1;
        if waiters == 0 {
            return None;
        }
        let others = u32::try_from(waiters - 1).unwrap_or(u32::MAX);
        state.paused_until = Some(now + PAUSE_PER_WAITER * others);
        let slot = mem::take(&mut state.slot);
        drop(state);
        slot.fill(Completion::Readable);
        None
    }

    /// Completes all current and future waits with `result`.
    pub(super) fn close(&self, result: Completion) {
        let mut state = self.0.lock();
        state.is_closed = true;
        let slot = Arc::clone(&state.slot);
        drop(state);
        slot.fill(result);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_before_the_wait_is_not_missed() {
        let changes = Changes::default();
        changes.handle_applied(Index(5));
        changes.announce(Instant::now());
        assert!(changes.since(Index(4)).is_ready());
        assert!(!changes.since(Index(5)).is_ready());

        changes.close(Completion::Stopped);
        let claim = changes.since(Index(4));
        assert!(claim.is_ready() && claim.outcome().is_none());
    }

    #[test]
    fn the_pause_grows_with_the_waiters_that_are_still_there() {
        let changes = Changes::default();
        let now = Instant::now();
        let waiters = [Index::ZERO; 4].map(|index| changes.since(index));
        drop(changes.since(Index(0)));
        changes.handle_applied(Index(1));
        assert_eq!(changes.announce(now), None);
        assert!(waiters.iter().all(Claim::is_ready));

        changes.handle_applied(Index(2));
        let waiter = changes.since(Index(1));
        let end = now + 3 * PAUSE_PER_WAITER;
        assert_eq!(changes.announce(now), Some(end));
        assert!(!waiter.is_ready());
        assert_eq!(changes.announce(end), None);
        assert!(waiter.is_ready());
    }
}
