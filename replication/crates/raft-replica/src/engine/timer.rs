//! A countdown that advances only with the engine's ticks, so that the engine needs no clock.

use std::time::Duration;

/// A countdown timer, which stores the time until it expires. `Timer::default()` has already
/// expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Timer(Duration);

impl Timer {
    pub(super) fn after(time: Duration) -> Self {
        Self(time)
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.0 = self.0.saturating_sub(elapsed);
    }

    pub(super) fn remaining(self) -> Duration {
        self.0
    }

    pub(super) fn has_expired(self) -> bool {
        self.0.is_zero()
    }

    /// Returns whether the timer has expired. If it has, restarts it with `interval`.
    pub(super) fn fire(&mut self, interval: Duration) -> bool {
        let has_expired = self.has_expired();
        if has_expired {
            self.0 = interval;
        }
        has_expired
    }
}
