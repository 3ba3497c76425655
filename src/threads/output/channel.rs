//! Reads the channels on which the output thread waits.

use crossbeam_channel::{Receiver, TryRecvError, never};

/// Receives a message without blocking. If the channel is disconnected, replaces it with a channel
/// that is never ready. This is because `Select` treats a disconnected channel as always ready,
/// which would make the thread spin.
pub(super) fn try_next<T>(channel: &mut Receiver<T>) -> Option<T> {
    let received = channel.try_recv();
    if let Err(TryRecvError::Disconnected) = received {
        *channel = never();
    }
    received.ok()
}
