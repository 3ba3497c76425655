//! Applies changes of the cluster.

use std::time::Duration;

use crossbeam_channel::{TryRecvError, never};

use super::{Input, PeerReceiver};
use crate::id::Pid;
use crate::threads::change::Change;
use crate::threads::peers::Peer;

impl Input {
    pub(super) fn take_changes(&mut self, now: Duration) {
        loop {
            match self.setup.changes.try_recv() {
                Ok(change) => self.change(change, now),
                Err(TryRecvError::Empty) => return,
                // The output thread has ended, and this thread is about to end.
                Err(TryRecvError::Disconnected) => return self.setup.changes = never(),
            }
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
