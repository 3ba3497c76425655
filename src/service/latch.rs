//! A flag that is set once, and for which threads can wait.

use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TryRecvError, bounded};

use crate::sync::Mutex;
use crate::wait;

/// A latch starts closed and, once opened, stays open. Any number of threads can wait for it.
///
/// It is built from a channel, so that `select!` can wait for it too. The channel carries no
/// messages, and opening the latch disconnects it.
pub(super) struct Latch {
    sender: Mutex<Option<Sender<!>>>,
    receiver: Receiver<!>,
}

impl Default for Latch {
    fn default() -> Self {
        let (sender, receiver) = bounded(0);
        Self { sender: Mutex::new(Some(sender)), receiver }
    }
}

impl Latch {
    pub(super) fn open(&self) {
        *self.sender.lock() = None;
    }

    pub(super) fn is_open(&self) -> bool {
        self.receiver.try_recv() == Err(TryRecvError::Disconnected)
    }

    /// Returns the channel, which is ready once the latch is open.
    pub(super) fn channel(&self) -> &Receiver<!> {
        &self.receiver
    }

    pub(super) fn wait(&self) {
        let Err(_disconnected) = wait::recv(&self.receiver);
    }

    /// Waits for at most `timeout`, and returns whether the latch is open.
    pub(super) fn opens_within(&self, timeout: Duration) -> bool {
        wait::recv_timeout(&self.receiver, timeout) == Err(RecvTimeoutError::Disconnected)
    }
}
