//! Rounds deadlines up, so that the timers of different peers expire together.

use std::time::Duration;

use crate::time::Time;

/// Returns the first multiple of `interval` after `now`. The timers of all peers then expire at the
/// same time, and their thread wakes only once for all of them.
pub(crate) fn next_tick(now: Time, interval: Duration) -> Time {
    // `late` is less than `interval`, so its nanoseconds fit in a `u64` for any realistic interval.
    let late =
        u64::try_from(now.since_start().as_nanos() % interval.as_nanos()).unwrap_or_default();
    now + interval - Duration::from_nanos(late)
}
