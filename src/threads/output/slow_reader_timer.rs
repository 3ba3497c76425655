//! Decides when to warn of an application that reads its `Returned` events too slowly.

use std::time::Duration;

use crate::time::Time;

/// The server warns once its outboxes have waited this long, in total, for the application to read
/// its `Returned` events.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// Adds up how long the outboxes wait for the application to read its events. Timing a single wait
/// would miss a slow reader, because a wait can end as soon as the application reads one event.
#[derive(Debug, Default)]
pub(super) struct SlowReaderTimer {
    total: Duration,
    /// The time of the last turn, if it left an outbox waiting.
    waited_at: Option<Time>,
}

impl SlowReaderTimer {
    /// Records whether an outbox waits at the end of a turn. Returns whether to warn now, which
    /// happens only once.
    pub(super) fn poll_warning(&mut self, is_waiting: bool, now: Time) -> bool {
        let waited_at = self.waited_at;
        self.waited_at = is_waiting.then_some(now);
        let Some(waited_at) = waited_at else { return false };
        let has_warned = self.total >= WARN_AFTER;
        self.total += now - waited_at;
        !has_warned && self.total >= WARN_AFTER
    }

    /// Excludes `suspension`, the time for which this process was suspended, from the total. The
    /// application could not read its events during that time.
    pub(super) fn handle_suspension(&mut self, suspension: Duration) {
        self.waited_at = self.waited_at.map(|at| at + suspension);
    }
}
