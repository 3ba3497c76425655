//! Reads the channels on which the output thread waits.

use crossbeam_channel::{Receiver, TryRecvError, never};

/// Receives without blocking. Replaces a disconnected channel, which would end every wait at once.
pub(super) fn try_next<T>(channel: &mut Receiver<T>) -> Option<T> {
    let received = channel.try_recv();
    if let Err(TryRecvError::Disconnected) = received {
        *channel = never();
    }
    received.ok()
}
