//! The clock of a job, which stands still while the process is suspended.

use std::time::Duration;

/// The most that the clock advances between two readings. The job's relay thread reads it at least
/// ten times a second, so a longer gap means that the process was suspended.
pub(super) const LONGEST_STEP: Duration = Duration::from_millis(500);

/// A clock that stops while this server's process is suspended. A suspension must not count towards
/// any timeout, because the server cannot hear its peers then, and they are often suspended too.
#[derive(Debug, Default)]
pub(super) struct Clock {
    /// The real time of the last reading.
    read_at: Duration,
    now: Duration,
}

impl Clock {
    /// Returns `elapsed`, the real time since the start, minus the time for which this server's
    /// process was suspended. The clock only caps each step at `LONGEST_STEP`, so a suspension
    /// still advances it by that much.
    pub(super) fn read(&mut self, elapsed: Duration) -> Duration {
        let step = elapsed.saturating_sub(self.read_at);
        self.read_at = elapsed;
        self.now += step.min(LONGEST_STEP);
        self.now
    }
}
