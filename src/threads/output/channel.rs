//! Reads the channels on which the output thread waits.

use crossbeam_channel::{Receiver, TryRecvError, never};

/// Receives without blocking. A disconnected channel is replaced by one that is never ready, because it would otherwise
/// end every wait at once, and the thread would spin.
pub(super) fn try_next<T>(channel: &mut Receiver<T>) -> Option<T> {
    let received = channel.try_recv();
    if let Err(TryRecvError::Disconnected) = received {
        *channel = never();
    }
    received.ok()
}
