//! Decides when the inbox of a server without outboxes ends by itself.

use std::time::Duration;

use super::peer_receiver::PeerReceiver;
use crate::report::ShutdownCause;
use crate::threads::clock::NEVER;
use crate::threads::peers::Peers;

/// Ends the inbox when every peer has finished or is lost, or after the idle timeout.
pub(super) struct InboxEnd {
    idle_timeout: Option<Duration>,
    /// Since when nothing has arrived, or `None` while the application still has an outbox.
    idle_since: Option<Duration>,
}

impl InboxEnd {
    pub(super) fn new(idle_timeout: Option<Duration>) -> Self {
        Self { idle_timeout, idle_since: None }
    }

    /// Records that all outboxes were dropped and are empty.
    pub(super) fn start(&mut self, now: Duration) {
        self.idle_since = Some(now);
    }

    pub(super) fn has_started(&self) -> bool {
        self.idle_since.is_some()
    }

    /// Restarts the idle timeout if any payload waits to enter the inbox.
    pub(super) fn note_arrivals(&mut self, peers: &Peers<PeerReceiver>, now: Duration) {
        if self.has_started() && has_arrivals(peers, now) {
            self.idle_since = Some(now);
        }
    }

    /// Extends the idle timeout by `pause`, the time for which the process was paused.
    pub(super) fn handle_pause(&mut self, pause: Duration) {
        self.idle_since = self.idle_since.map(|since| since + pause);
    }

    /// Returns when the inbox ends unless something changes, and why.
    pub(super) fn due(
        &self,
        peers: &Peers<PeerReceiver>,
        now: Duration,
    ) -> Option<(Duration, ShutdownCause)> {
        let idle_since = self.idle_since?;
        if has_arrivals(peers, now) {
            return None;
        }
        let alone_at = peers.iter().map(PeerReceiver::awaited_until).max().unwrap_or_default();
        let idle_at = self.idle_timeout.map_or(NEVER, |timeout| idle_since.saturating_add(timeout));
        if alone_at <= idle_at {
            Some((alone_at, ShutdownCause::PeersLeft))
        } else {
            Some((idle_at, ShutdownCause::Idle))
        }
    }
}

fn has_arrivals(peers: &Peers<PeerReceiver>, now: Duration) -> bool {
    peers.due(now).any(|peer| peer.link.has_arrivals())
}
