//! The clock that both threads share.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::time::{Duration, Instant};

use crate::time::Time;

/// A duration that stands for "no limit". It is longer than any server runs, but unlike
/// `Duration::MAX`, it can be added to a time without overflow.
pub(crate) const FOREVER: Duration = Duration::from_hours(100 * 365 * 24);

/// Measures the time since the server started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServerClock(Instant);

impl ServerClock {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn now(self) -> Time {
        Time::after_start(self.0.elapsed())
    }
}

/// Provides the server's time to code that does not get the time as an argument, because the
/// application's threads call it. The simulation implements this trait with a virtual clock.
pub(crate) trait TimeSource: Debug + Send + Sync + RefUnwindSafe {
    fn now(&self) -> Time;
}

impl TimeSource for ServerClock {
    fn now(&self) -> Time {
        Self::now(*self)
    }
}
