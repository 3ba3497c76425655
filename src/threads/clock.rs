//! The clock that both threads share.

use std::time::{Duration, Instant};

/// A duration that stands for "no limit". It is longer than any server runs, but unlike
/// `Duration::MAX`, it can be added to a time without overflow.
pub(crate) const FOREVER: Duration = Duration::from_secs(100 * 365 * 24 * 3_600);

/// A time that the clock never reaches.
pub(crate) const NEVER: Duration = Duration::MAX;

/// Measures the time since the server started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(Instant);

impl Clock {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn now(self) -> Duration {
        self.0.elapsed()
    }
}
