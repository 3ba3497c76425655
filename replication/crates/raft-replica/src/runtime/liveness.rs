//! Detects that the engine thread hangs, for example inside a `tracing` subscriber. A hanging
//! thread cannot report its own state, so the engine thread records the time of each turn of its
//! loop, and other threads check that time.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How overdue the engine's next turn may be before the thread counts as hanging. The limit is
/// generous because a failed liveness check leads to a costly restart, which a machine that is
/// merely busy must not trigger.
const MAX_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Liveness {
    /// The longest time that an idle engine waits between two turns.
    interval: Duration,
    last_turn: Mutex<Instant>,
}

impl Liveness {
    pub(super) fn new(interval: Duration, now: Instant) -> Self {
        Self { interval, last_turn: Mutex::new(now) }
    }

    pub(super) fn handle_turn(&self, now: Instant) {
        *self.last_turn.lock() = now;
    }

    pub(super) fn is_live(&self, now: Instant) -> bool {
        let idle = now.saturating_duration_since(*self.last_turn.lock());
        idle < self.interval + MAX_DELAY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_engine_is_live_unless_its_turn_is_long_overdue() {
        let start = Instant::now();
        let interval = Duration::from_secs(60);
        let liveness = Liveness::new(interval, start);
        assert!(liveness.is_live(start + interval));

        let late = start + interval + MAX_DELAY;
        assert!(!liveness.is_live(late));
        liveness.handle_turn(late);
        assert!(liveness.is_live(late));
    }
}
