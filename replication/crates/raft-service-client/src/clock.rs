//! Estimates the cluster's time. Request ids contain a timestamp, and taking it from this estimate
//! keeps them valid even if the local clock is wrong.

use std::time::Duration;

use crate::transport::Now;

/// For how long the client extrapolates the cluster's time from one reading. After that, it needs a
/// new reading from a server.
const MAX_AGE: Duration = Duration::from_secs(10);

/// How much the monotonic clock and the wall clock may disagree about the age of a reading before
/// the reading is discarded.
const MAX_DISAGREEMENT: Duration = Duration::from_millis(500);

/// The cluster's time as a server reported it, together with the local time at which the response
/// arrived.
///
/// The server read its clock before it sent the response. An estimate from this reading therefore
/// lags by the time that the response was in transit, and is never ahead of the server's clock.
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
        // The monotonic clock may stand still while the machine is suspended, which would make an
        // old reading look fresh. Compare with the wall clock to detect that. A jump of the wall
        // clock also discards the reading, but that only costs one extra request.
        let wall_age = now.wall.duration_since(self.received.wall);
        let clocks_agree = wall_age.is_ok_and(|wall_age| wall_age.abs_diff(age) < MAX_DISAGREEMENT);
        if age >= MAX_AGE || !clocks_agree {
            return None;
        }
        Some(self.cluster_time + age)
    }
}
