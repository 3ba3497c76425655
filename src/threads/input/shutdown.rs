//! Decides when the inbox ends, and when the input thread ends.

use std::time::Duration;

use super::peer_receiver::PeerReceiver;
use crate::report::Ending;
use crate::threads::lifecycle::Stage;
use crate::threads::peers::Peers;

/// The longest time that the thread waits for peers to learn that their goodbyes arrived.
const PARTING_TIMEOUT: Duration = Duration::from_secs(1);

/// The input thread's side of the shutdown, and its timers.
pub(super) struct Shutdown {
    idle_timeout: Option<Duration>,
    linger: Duration,
    stage: Stage,
    /// When the last envelope entered the inbox, or when the last outbox ended if that was later.
    active_at: Duration,
    /// Since when the server is leaving and all peers are gone.
    alone_since: Option<Duration>,
    /// Since when the thread waits only for [parting](PeerReceiver::is_parting) peers.
    parting_since: Option<Duration>,
}

impl Shutdown {
    pub(super) fn new(idle_timeout: Option<Duration>, linger: Duration, now: Duration) -> Self {
        let stage = Stage::Open;
        Self { idle_timeout, linger, stage, active_at: now, alone_since: None, parting_since: None }
    }

    pub(super) fn stage(&self) -> Stage {
        self.stage
    }

    pub(super) fn active_at(&self) -> Duration {
        self.active_at
    }

    pub(super) fn handle_stage(&mut self, stage: Stage, now: Duration) {
        if self.stage == Stage::Open {
            self.active_at = now;
        }
        self.stage = stage;
    }

    /// Restarts the idle timeout, because an envelope entered the inbox.
    pub(super) fn handle_delivery(&mut self, now: Duration) {
        self.active_at = now;
    }

    /// Extends all timers by a pause of the process.
    pub(super) fn handle_pause(&mut self, pause: Duration) {
        self.active_at += pause;
        self.alone_since = self.alone_since.map(|since| since + pause);
        self.parting_since = self.parting_since.map(|since| since + pause);
    }

    /// Returns why the inbox should end now: all peers are gone, or the idle timeout is over.
    ///
    /// Frames that wait for space delay the end. Once all peers are gone, they wait only until the linger time passes
    /// without the application freeing any space.
    pub(super) fn poll_ending(
        &mut self,
        peers: &Peers<PeerReceiver>,
        now: Duration,
    ) -> Option<Ending> {
        let is_alone = match self.stage {
            Stage::Open => return None,
            // The server still waits for acknowledgements, so an absent peer may come in time.
            Stage::Leaving => peers.iter().all(PeerReceiver::is_gone),
            Stage::Settled => peers.iter().all(|peer| peer.is_gone() || peer.link.is_absent()),
            Stage::Stopping | Stage::Ending => false,
        };
        if !is_alone {
            self.alone_since = None;
            let idle_deadline = self.idle_deadline(peers, now)?;
            return (now >= idle_deadline).then_some(Ending::Idle);
        }
        let alone_since = *self.alone_since.get_or_insert(now);
        let is_unread = now >= alone_since.max(self.active_at).saturating_add(self.linger);
        (is_unread || !has_arrivals(peers, now)).then_some(Ending::PeersLeft)
    }

    /// Returns when the idle timeout is over. It does not run while an outbox is open, or while frames wait for space.
    pub(super) fn idle_deadline(
        &self,
        peers: &Peers<PeerReceiver>,
        now: Duration,
    ) -> Option<Duration> {
        if self.stage == Stage::Open || has_arrivals(peers, now) {
            return None;
        }
        let timeout = self.idle_timeout?;
        Some(self.active_at.saturating_add(timeout))
    }

    /// Starts or continues the wait for parting peers. Returns whether it is over.
    pub(super) fn poll_parted(&mut self, peers: &[PeerReceiver], now: Duration) -> bool {
        let since = *self.parting_since.get_or_insert(now);
        !peers.iter().any(PeerReceiver::is_parting) || now >= since + PARTING_TIMEOUT
    }

    /// Returns when the thread stops waiting for parting peers.
    pub(super) fn parting_deadline(&self) -> Option<Duration> {
        self.parting_since.map(|since| since + PARTING_TIMEOUT)
    }
}

/// Returns whether a frame waits to enter the inbox.
fn has_arrivals(peers: &Peers<PeerReceiver>, now: Duration) -> bool {
    peers.due(now).any(|peer| peer.link.has_arrivals())
}
