//! Decides when the inbox ends, and when the input thread ends.

use std::time::Duration;

use crossbeam_channel::TryRecvError;

use super::Input;
use crate::report::Ending;
use crate::threads::input::peer_receiver::PeerReceiver;
use crate::threads::lifecycle::Stage;

/// The longest time that the thread waits for peers to learn that their goodbyes arrived.
const PARTING: Duration = Duration::from_secs(1);

impl Input {
    /// Receives the stages of the shutdown. Returns whether the output thread still runs. It ends
    /// after this thread, unless it was aborted or has panicked.
    pub(super) fn take_control(&mut self, now: Duration) -> bool {
        let is_there = loop {
            match self.setup.control.try_recv() {
                Ok(stage) => {
                    if self.stage == Stage::Open {
                        self.active_at = now;
                    }
                    self.stage = stage;
                }
                Err(TryRecvError::Empty) => break true,
                Err(TryRecvError::Disconnected) => break false,
            }
        };
        if matches!(self.stage, Stage::Stopping | Stage::Ending) || !is_there {
            self.ended.get_or_insert(Ending::Shutdown);
        }
        is_there
    }

    /// Returns why the inbox has ended.
    pub(super) fn ended(&self) -> Ending {
        self.ended.unwrap_or_default()
    }

    /// Ends the inbox when the idle timeout is over, or when the server is leaving and all peers
    /// are gone. Frames that wait for room delay this, but not if they are
    /// [unread](Self::is_unread).
    pub(super) fn end_inbox(&mut self, now: Duration) {
        if self.stage == Stage::Open || self.setup.inbox.is_none() {
            return;
        }
        let alone = self.is_alone();
        self.alone_since = alone.then(|| self.alone_since.unwrap_or(now));
        let idle = self.idle_deadline().is_some_and(|deadline| now >= deadline);
        let ends = if self.is_waiting(now) { self.is_unread(now) } else { alone || idle };
        if ends {
            self.close_inbox(if alone { Ending::PeersLeft } else { Ending::Idle });
        }
    }

    /// Returns whether the server is leaving and expects no more envelopes from any peer.
    fn is_alone(&self) -> bool {
        let mut peers = self.setup.peers.iter();
        match self.stage {
            // The server still waits for acknowledgements, so an absent peer may come in time.
            Stage::Leaving => peers.all(PeerReceiver::is_gone),
            Stage::Settled => peers.all(|peer| peer.is_gone() || peer.link.is_absent()),
            Stage::Open | Stage::Stopping | Stage::Ending => false,
        }
    }

    /// Returns whether the frames that wait for room wait in vain. That is so if all peers are
    /// gone, and the application has made no room for the linger time.
    fn is_unread(&self, now: Duration) -> bool {
        let since = self.alone_since.map(|since| since.max(self.active_at));
        since.is_some_and(|since| now >= since.saturating_add(self.setup.linger))
    }

    /// Returns when the idle timeout ends the inbox, or `None` while the server has an outbox.
    pub(super) fn idle_deadline(&self) -> Option<Duration> {
        if self.stage == Stage::Open || self.setup.inbox.is_none() {
            return None;
        }
        self.setup.idle_timeout.map(|timeout| self.active_at.saturating_add(timeout))
    }

    pub(super) fn is_finished(&mut self, now: Duration) -> bool {
        let settled = match self.stage {
            Stage::Open | Stage::Leaving | Stage::Stopping => false,
            Stage::Settled => self.setup.inbox.is_none(),
            Stage::Ending => true,
        };
        if !settled {
            return false;
        }
        let since = *self.parting_since.get_or_insert(now);
        !self.setup.peers.iter().any(PeerReceiver::is_parting) || now >= since + PARTING
    }

    /// Returns when the thread stops waiting for parting peers.
    pub(super) fn parting_deadline(&self) -> Option<Duration> {
        self.parting_since.map(|since| since + PARTING)
    }
}
