//! Applies changes of the cluster.

use std::mem;
use std::time::Duration;

use crossbeam_channel::{TryRecvError, never};

use crate::link::Room;
use crate::threads::change::Change;
use crate::threads::output::Output;

impl Output {
    pub(super) fn take_changes(&mut self, now: Duration) {
        loop {
            match self.received.change.take().map_or_else(|| self.setup.changes.try_recv(), Ok) {
                Ok(change) => self.change(change, now),
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => return self.setup.changes = never(),
            }
        }
    }

    fn change(&mut self, mut change: Change, now: Duration) {
        let peers = &mut self.setup.peers;
        for pid in &change.removed {
            peers.remove(*pid, |peer| peer.retire(now, &mut self.setup.events));
        }
        for (pid, outlet) in mem::take(&mut change.rerouted) {
            if let Some(peer) = peers.get_mut(pid) {
                peer.connector.reroute(outlet, now);
            }
        }
        if let Some(keys) = &change.keys {
            peers.iter_mut().for_each(|peer| peer.connector.handle_keys(keys, now));
        }
        for peer in mem::take(&mut change.senders) {
            peers.add(peer, now);
        }
        self.said_goodbye = false;
        let count = peers.len();
        // The packer is empty between two turns.
        self.packer.resize(count);
        self.rooms = vec![Room::Yes; count];
        // If the input thread has ended, the caller of `reconfigure` sees its channel disconnect.
        let _ = self.setup.input_changes.try_send(change);
        self.setup.waker.wake();
    }
}
