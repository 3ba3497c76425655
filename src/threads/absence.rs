//! Decides when a peer counts as lost.

use std::time::Duration;

use crate::threads::clock::NEVER;

/// Measures how long a peer has been away. After the linger time, the peer is *lost*, and a server
/// that ends no longer waits for it. Until then, it has time to restart.
///
/// Each thread has its own measurement, because a peer can be away in one direction only. For
/// example, it may have closed its inbox and still be sending.
#[derive(Clone, Copy, Debug)]
pub(super) struct Absence {
    linger: Duration,
    since: Option<Duration>,
}

impl Absence {
    pub(super) fn new(linger: Duration) -> Self {
        Self { linger, since: None }
    }

    /// Records whether the peer is away now.
    pub(super) fn update(&mut self, is_away: bool, now: Duration) {
        if is_away {
            self.since.get_or_insert(now);
        } else {
            self.since = None;
        }
    }

    /// Excludes a pause of this process, in which it could not have noticed the peer's return.
    pub(super) fn handle_pause(&mut self, pause: Duration) {
        self.since = self.since.map(|since| since + pause);
    }

    /// Returns when the peer is lost unless it returns, or [`NEVER`] if it is not away.
    pub(super) fn lost_at(&self) -> Duration {
        self.since.map_or(NEVER, |since| since + self.linger)
    }
}
