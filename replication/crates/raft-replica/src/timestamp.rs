//! The time of day, as entries and request ids record it.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::RequestId;

/// A point in time, in microseconds since 1970.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(crate) struct Timestamp(#[serde(with = "postcard::fixint::le")] pub u64);

/// The time of a backup counts as wrong if it is further ahead of a correct clock than this.
pub(crate) const MAX_TIME_AHEAD: Duration = Duration::from_secs(60);

impl Timestamp {
    #[expect(clippy::disallowed_methods, reason = "entries carry the time of day")]
    pub(crate) fn wall_clock() -> Self {
        // A clock before 1970 is just another wrong clock.
        Self::after_epoch(SystemTime::UNIX_EPOCH.elapsed().unwrap_or(Duration::ZERO))
    }

    pub(crate) fn after_epoch(time: Duration) -> Self {
        Self(u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
    }

    pub(crate) fn of_id(id: RequestId) -> Self {
        Self::after_epoch(id.time())
    }

    pub(crate) fn since_epoch(self) -> Duration {
        Duration::from_micros(self.0)
    }

    /// Returns the time that is this much later.
    pub(crate) fn after(self, duration: Duration) -> Self {
        Self::after_epoch(self.since_epoch().saturating_add(duration))
    }

    /// Returns how much later this is than another time, or zero.
    pub(crate) fn ahead_of(self, other: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(other.0))
    }

    pub(crate) fn to_system_time(self) -> SystemTime {
        SystemTime::UNIX_EPOCH + self.since_epoch()
    }
}
