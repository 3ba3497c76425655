//! Exponential back-off with jitter.

use std::time::Duration;

const FIRST_PAUSE: Duration = Duration::from_millis(10);

pub(crate) struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    pub(crate) fn up_to(max: Duration) -> Self {
        Self { next: FIRST_PAUSE, max }
    }

    /// Returns the next pause. Half of it is random, so that clients that failed together do not return together.
    pub(crate) fn next_pause(&mut self) -> Duration {
        let half = self.next / 2;
        self.next = self.max.min(self.next * 2);
        half + half.mul_f64(fastrand::f64())
    }

    pub(crate) fn reset(&mut self) {
        self.next = FIRST_PAUSE;
    }
}
