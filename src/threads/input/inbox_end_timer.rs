//! Decides when the inbox of a server ends by itself.

use std::time::Duration;

use crate::report::EndCause;
use crate::time::Time;

/// Decides when the inbox ends, once the application has dropped all outboxes. The inbox ends when
/// every peer has finished sending or has been unavailable for the `linger` time. It also ends if
/// no message arrives for `idle_timeout`.
pub(super) struct InboxEndTimer {
    idle_timeout: Option<Duration>,
    /// The time from which `idle_timeout` counts: when the last outbox was dropped and emptied, or
    /// when a message last arrived after that. `None` while an outbox remains.
    idle_since: Option<Time>,
}

impl InboxEndTimer {
    pub(super) fn new(idle_timeout: Option<Duration>) -> Self {
        Self { idle_timeout, idle_since: None }
    }

    /// Starts or restarts the timer that ends the inbox if no message arrives for `idle_timeout`.
    /// Call this once all outboxes are dropped and empty, and after that whenever messages arrive.
    pub(super) fn start(&mut self, now: Time) {
        self.idle_since = Some(now);
    }

    pub(super) fn has_started(&self) -> bool {
        self.idle_since.is_some()
    }

    /// Extends the idle timeout by `suspension`, a period in which this server was suspended and
    /// could not receive messages.
    pub(super) fn handle_suspension(&mut self, suspension: Duration) {
        self.idle_since = self.idle_since.map(|since| since + suspension);
    }

    /// Returns when and why the inbox will end if nothing changes. Returns `None` until the
    /// application has dropped all outboxes, because only then can the inbox end automatically.
    ///
    /// `alone_at` is the time at which this server stops expecting messages from any peer.
    pub(super) fn due(&self, alone_at: Time) -> Option<(Time, EndCause)> {
        let idle_since = self.idle_since?;
        let idle_at =
            self.idle_timeout.map_or(Time::NEVER, |timeout| idle_since.saturating_add(timeout));
        if alone_at <= idle_at {
            Some((alone_at, EndCause::PeersLeft))
        } else {
            Some((idle_at, EndCause::Idle))
        }
    }
}
