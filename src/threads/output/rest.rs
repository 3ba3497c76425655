//! Spaces out the attempts to connect to a peer that has ended.
//!
//! Such a peer may never return, so an attempt each second would waste the processor for ever. If
//! it does return, it connects to this server, and its first frame ends the rest.

use std::time::Duration;

use crate::link::{Outgoing, next_tick};
use crate::stats::ConnectionFailure;
use crate::time::Time;

/// For how long after its end a peer is tried at the normal rate, because it may be restarting.
const RESTART_TIME: Duration = Duration::from_secs(10);

/// The time between two attempts after `RESTART_TIME`. The peer's diagnosis can be this old.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(10);

/// The time between two checks for new rejections, which do not wake the output thread.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A period without attempts to connect to one peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rest {
    until: Time,
    /// How many frames and connections this server had rejected when the rest began.
    rejections: u64,
}

impl Rest {
    /// Returns whether a rest should follow an attempt to connect that has failed with `cause`.
    pub(super) fn is_due(link: &Outgoing, cause: ConnectionFailure, now: Time) -> bool {
        let is_server_running = matches!(cause, ConnectionFailure::Keys(_));
        link.peer().has_exited()
            && now >= link.peer().confirmed_at() + RESTART_TIME
            && !is_server_running
    }

    pub(super) fn new(rejections: u64, now: Time) -> Self {
        Self { until: next_tick(now, ATTEMPT_INTERVAL), rejections }
    }

    /// Returns whether it is time for the next attempt.
    ///
    /// Any new rejection ends the rest, because the peer may have returned with a wrong key or
    /// cluster name. Both servers need this server's attempts in order to diagnose that.
    pub(super) fn is_over(self, link: &Outgoing, rejections: u64, now: Time) -> bool {
        now >= self.until || !link.peer().has_exited() || rejections > self.rejections
    }

    /// Returns the time at which to call [`is_over`](Self::is_over) again.
    pub(super) fn poll_timeout(self, now: Time) -> Time {
        next_tick(now, CHECK_INTERVAL).min(self.until)
    }
}
