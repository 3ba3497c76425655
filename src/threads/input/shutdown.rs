//! Decides when to close the inbox, and when the input thread may exit.

use std::time::Duration;

use super::bounded_inbox::BoundedInbox;
use super::peer_receiver::PeerReceiver;
use crate::report::ShutdownCause;
use crate::threads::lifecycle::Stage;
use crate::threads::peers::Peers;

/// How long the input thread waits, before it exits, for the peers to confirm that they have
/// received this server's last acknowledgement.
const PARTING_TIMEOUT: Duration = Duration::from_secs(1);

/// The input thread's side of the shutdown, and its timers.
pub(super) struct Shutdown {
    idle_timeout: Option<Duration>,
    linger: Duration,
    stage: Stage,
    /// The time from which the idle timeout is measured. It is reset whenever an envelope enters
    /// the inbox, and when the server leaves the `Open` stage.
    active_at: Duration,
    /// Whether the application has called `join`.
    is_joined: bool,
    /// How many envelopes the application had taken from the inbox at the last turn.
    taken: usize,
    /// The time since which envelopes have been waiting without the application reading any. This
    /// is tracked only after the application has called `join`. If the application reads nothing
    /// for the whole linger time, the inbox is closed, because `join` would otherwise block
    /// forever.
    unread_since: Option<Duration>,
    /// The time at which the thread finished its own work, and began to wait for the peers to
    /// [confirm](crate::link::Incoming::is_parting) that they have received this server's last
    /// acknowledgement.
    parting_since: Option<Duration>,
}

impl Shutdown {
    pub(super) fn new(idle_timeout: Option<Duration>, linger: Duration, now: Duration) -> Self {
        Self {
            idle_timeout,
            linger,
            stage: Stage::Open,
            active_at: now,
            is_joined: false,
            taken: 0,
            unread_since: None,
            parting_since: None,
        }
    }

    pub(super) fn stage(&self) -> Stage {
        self.stage
    }

    pub(super) fn handle_stage(&mut self, stage: Stage, now: Duration) {
        if self.stage == Stage::Open {
            self.active_at = now;
        }
        self.stage = stage;
    }

    pub(super) fn handle_join(&mut self) {
        self.is_joined = true;
    }

    /// Tracks whether the application still reads its inbox after calling `join`. Tracking begins
    /// only once the last outbox is dropped. While an outbox exists, another thread of the
    /// application may just be busy with a message, and may read the inbox again later.
    pub(super) fn watch_reader(
        &mut self,
        inbox: &BoundedInbox,
        peers: &Peers<PeerReceiver>,
        now: Duration,
    ) {
        if !self.is_joined || self.stage == Stage::Open {
            return;
        }
        let taken = inbox.taken();
        if inbox.len() == 0 && !has_arrivals(peers, now) {
            self.unread_since = None;
        } else if self.unread_since.is_none() || taken != self.taken {
            self.unread_since = Some(now);
        }
        self.taken = taken;
    }

    /// Restarts the idle timeout, because an envelope entered the inbox.
    pub(super) fn handle_delivery(&mut self, now: Duration) {
        self.active_at = now;
    }

    /// Extends all timers by `pause`, the time for which the process was paused.
    pub(super) fn handle_pause(&mut self, pause: Duration) {
        self.active_at += pause;
        self.unread_since = self.unread_since.map(|since| since + pause);
        self.parting_since = self.parting_since.map(|since| since + pause);
    }

    /// Returns the reason to close the inbox now, or `None` if the inbox should stay open.
    pub(super) fn ending(
        &self,
        peers: &Peers<PeerReceiver>,
        now: Duration,
    ) -> Option<ShutdownCause> {
        let is_alone = match self.stage {
            // In `Open`, the application may still send, so the inbox stays open. In the other two
            // stages, the shutdown has already closed the inbox.
            Stage::Open | Stage::Stopping | Stage::Ending => return None,
            // In this stage, the server still waits for acknowledgements. A peer that this server
            // has never heard from may still start and acknowledge its messages, so such a peer
            // does not count as gone.
            Stage::Leaving => peers.iter().all(PeerReceiver::is_gone),
            Stage::Settled => peers.iter().all(|peer| peer.is_gone() || peer.link.is_absent()),
        };
        let is_over = |deadline: Option<Duration>| deadline.is_some_and(|deadline| now >= deadline);
        if is_alone && !has_arrivals(peers, now) {
            Some(ShutdownCause::PeersLeft)
        } else if is_over(self.idle_deadline(peers, now)) {
            Some(ShutdownCause::Idle)
        } else if is_over(self.unread_deadline()) {
            Some(ShutdownCause::Unread)
        } else {
            None
        }
    }

    /// Returns the time at which the inbox will be closed, either because no new envelope has
    /// arrived or because the application has stopped reading. Returns `None` if neither of these
    /// two timeouts is running.
    pub(super) fn inbox_deadline(
        &self,
        peers: &Peers<PeerReceiver>,
        now: Duration,
    ) -> Option<Duration> {
        [self.idle_deadline(peers, now), self.unread_deadline()].into_iter().flatten().min()
    }

    /// Returns the time at which the idle timeout expires. The timeout does not run while an outbox
    /// is open, or while received frames are waiting for space in the inbox.
    fn idle_deadline(&self, peers: &Peers<PeerReceiver>, now: Duration) -> Option<Duration> {
        if self.stage == Stage::Open || has_arrivals(peers, now) {
            return None;
        }
        let timeout = self.idle_timeout?;
        Some(self.active_at.saturating_add(timeout))
    }

    fn unread_deadline(&self) -> Option<Duration> {
        self.unread_since.map(|since| since.saturating_add(self.linger))
    }

    /// Returns whether the thread may stop waiting for the peers to confirm this server's last
    /// acknowledgement. The wait begins with the first call. It ends when no confirmation is
    /// outstanding, or after `PARTING_TIMEOUT`.
    pub(super) fn poll_parted(&mut self, peers: &[PeerReceiver], now: Duration) -> bool {
        let since = *self.parting_since.get_or_insert(now);
        !peers.iter().any(|peer| peer.link.is_parting()) || now >= since + PARTING_TIMEOUT
    }

    /// Returns the time at which the thread gives up waiting for the peers to confirm this server's
    /// last acknowledgement.
    pub(super) fn parting_deadline(&self) -> Option<Duration> {
        self.parting_since.map(|since| since + PARTING_TIMEOUT)
    }
}

/// Returns whether a frame waits to enter the inbox.
fn has_arrivals(peers: &Peers<PeerReceiver>, now: Duration) -> bool {
    peers.due(now).any(|peer| peer.link.has_arrivals())
}
