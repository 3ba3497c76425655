//! Adds and removes peers, and accepts only their frames.

use std::time::Duration;

use super::{Input, PeerReceiver};
use crate::event::Rejection;
use crate::id::Pid;
use crate::link::wire::DecodeError;
use crate::threads::change::Change;
use crate::threads::peers::Peer;
use crate::transport::Received;

impl Input {
    /// Passes a frame to the peer that sent it. Rejects a frame for another server, or from a
    /// server that is not a peer.
    pub(super) fn accept(&mut self, received: Received, now: Duration) -> Result<(), Rejection> {
        let frame = received.frame.map_err(|error| match error {
            DecodeError::Version(version) => Rejection::Version(version),
            _ => Rejection::Malformed,
        })?;
        let header = &frame.header;
        if let Some(actual) = received.authenticated.filter(|actual| *actual != header.from) {
            return Err(Rejection::Impostor { claimed: header.from, actual });
        }
        if header.cluster != self.setup.cluster {
            return Err(Rejection::OtherCluster);
        }
        if header.to != self.setup.own {
            return Err(Rejection::OtherRecipient(header.to));
        }
        let peer = self.setup.peers.get_mut(header.from);
        peer.ok_or(Rejection::UnknownSender(header.from))?.handle_frame(frame, now)
    }

    pub(super) fn take_changes(&mut self, now: Duration) {
        while let Ok(change) = self.setup.changes.try_recv() {
            self.change(change, now);
        }
    }

    fn change(&mut self, change: Change, now: Duration) {
        change.removed.into_iter().for_each(|pid| self.remove(pid));
        change.receivers.into_iter().for_each(|peer| self.add(peer, now));
        if let Some(keys) = &change.keys {
            self.setup.inlet.handle_keys(keys);
        }
        // The caller may have stopped waiting for the result.
        let _ = change.done.try_send(());
    }

    fn add(&mut self, peer: PeerReceiver, now: Duration) {
        self.setup.questions.add(peer.pid());
        let peer = self.setup.peers.add(peer, now);
        if self.setup.inbox.is_none() {
            peer.close();
        }
    }

    fn remove(&mut self, pid: Pid) {
        self.setup.peers.remove(pid, |mut peer| {
            peer.link.retire();
            peer.link
        });
        self.setup.questions.remove(pid);
    }
}
