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

    /// Returns the length of the next pause. The length is randomized between half and all of the
    /// current back-off, so that clients that failed at the same time do not all retry at the same
    /// time.
    pub(crate) fn next_pause(&mut self) -> Duration {
        let half = self.next / 2;
        self.next = self.max.min(self.next * 2);
        half + half.mul_f64(fastrand::f64())
    }

    pub(crate) fn reset(&mut self) {
        self.next = FIRST_PAUSE;
    }
}
