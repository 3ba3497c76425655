//! Estimates the cluster's time, so that ids do not depend on the local time of day.

use std::time::Duration;

use crate::transport::Now;

/// How long the client counts on from one reading.
const MAX_AGE: Duration = Duration::from_secs(10);

/// How much the two local clocks may disagree about the age of a reading.
const MAX_DISAGREEMENT: Duration = Duration::from_millis(500);

/// The cluster's time, and when it arrived here.
///
/// The server read its clock before the response arrived, so the estimate lags by the delay of the
/// response and is never ahead.
#[derive(Clone, Copy)]
pub(crate) struct ClockReading {
    /// The time since 1970.
    pub cluster_time: Duration,
    pub received: Now,
}

impl ClockReading {
    /// Returns the cluster's time since 1970, unless the reading is too old.
    pub(crate) fn estimate(&self, now: Now) -> Option<Duration> {
        let age = now.monotonic.saturating_sub(self.received.monotonic);
        // Only the wall clock shows that the machine was suspended. If it merely jumped, a new reading does no harm.
        let wall_age = now.wall.duration_since(self.received.wall);
        let clocks_agree = wall_age.is_ok_and(|wall_age| wall_age.abs_diff(age) < MAX_DISAGREEMENT);
        if age >= MAX_AGE || !clocks_agree {
            return None;
        }
        Some(self.cluster_time + age)
    }
}
