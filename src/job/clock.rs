//! The clock for a job's timeouts. It stands still while this server's process is suspended.

use std::time::Duration;

use crate::time::Time;

/// The most that the clock advances between two readings. The job's relay thread reads it at least
/// ten times a second, so a longer gap means that the process was suspended.
pub(super) const LONGEST_STEP: Duration = Duration::from_millis(500);

/// A clock that stops while this server's process is suspended. A suspension must not count towards
/// any timeout, because the server cannot hear its peers then, and they are often suspended too.
#[derive(Debug, Default)]
pub(super) struct JobClock {
    /// The real time of the last reading.
    read_at: Time,
    now: Time,
}

impl JobClock {
    /// Advances the clock and returns its time, given `elapsed`, the real time since the start.
    ///
    /// Each call advances it by at most `LONGEST_STEP`, however long this server was suspended.
    pub(super) fn read(&mut self, elapsed: Duration) -> Time {
        let real_time = Time::after_start(elapsed);
        let step = real_time - self.read_at;
        self.read_at = real_time;
        self.now += step.min(LONGEST_STEP);
        self.now
    }
}
