//! Wakes a thread, or passes it a value.

use crossbeam_channel::{Receiver, Sender, bounded};

/// Wakes a thread. Several notifications that arrive before the thread wakes up count as one.
#[derive(Clone, Debug)]
pub(crate) struct Signal(Sender<()>);

impl Signal {
    pub(crate) fn new() -> (Self, Receiver<()>) {
        let (sender, receiver) = bounded(1);
        (Self(sender), receiver)
    }

    pub(super) fn notify(&self) {
        // Sending fails only if a notification is already pending or the thread has ended. Neither
        // needs handling.
        let _ = self.0.try_send(());
    }
}

/// Sends a value to another thread. If that thread has ended or stopped waiting, it no longer needs
/// the value, so the error is ignored.
pub(super) fn deliver<T>(to: &Sender<T>, value: T) {
    let _ = to.send(value);
}
