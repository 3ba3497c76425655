//! Aligns timers.

use std::time::Duration;

/// Returns the first multiple of `interval` after `now`. The timers of all peers then expire at the
/// same time, and their thread wakes only once for all of them.
pub(crate) fn next_tick(now: Duration, interval: Duration) -> Duration {
    let late = now.as_nanos() % interval.as_nanos();
    now + interval - Duration::from_nanos(late as u64)
}
