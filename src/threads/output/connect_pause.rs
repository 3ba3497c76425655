//! Spaces out the attempts to connect to a peer that has ended.
//!
//! A peer that has ended may never return, so an attempt each second would waste processor time for
//! ever. If the peer does return, it connects to this server, and its first frame ends the pause
//! between attempts.

use std::time::Duration;

use crate::link::{OutgoingLink, next_tick};
use crate::stats::ConnectionFailure;
use crate::time::Time;

/// How long after a peer has ended this server keeps connecting to it at the normal rate, because
/// the peer may be restarting.
const RESTART_TIME: Duration = Duration::from_secs(10);

/// The time between two attempts to connect, once `RESTART_TIME` has passed. Attempts update the
/// peer's diagnosis, so the diagnosis can be out of date by this much.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(10);

/// How often the output thread checks for newly rejected frames and connections, which end a pause.
/// It must poll, because a rejection in the input thread does not wake it.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A period without attempts to connect to one peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct ConnectPause {
    until: Time,
    /// How many frames and connections this server had rejected when the pause began.
    rejections: u64,
}

impl ConnectPause {
    /// Returns whether to pause after an attempt to connect has failed with `cause`.
    pub(super) fn is_due(link: &OutgoingLink, cause: ConnectionFailure, now: Time) -> bool {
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
    /// The pause ends early if this server rejects any frame or connection during it. Such a
    /// rejection may mean that the peer has restarted with a wrong key or cluster name, or as the
    /// other kind of server. Neither server can diagnose that until this server tries to connect.
    pub(super) fn is_over(self, link: &OutgoingLink, rejections: u64, now: Time) -> bool {
        now >= self.until || !link.peer().has_exited() || rejections > self.rejections
    }

    /// Returns the time at which to call [`is_over`](Self::is_over) again.
    pub(super) fn poll_timeout(self, now: Time) -> Time {
        next_tick(now, CHECK_INTERVAL).min(self.until)
    }
}
