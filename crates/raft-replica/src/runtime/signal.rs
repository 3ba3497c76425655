//! Wakes a thread, or passes it a value.

use crossbeam_channel::{Receiver, Sender, bounded};

/// Wakes a thread. Notifications merge until the thread takes them.
#[derive(Clone, Debug)]
pub(crate) struct Signal(Sender<()>);

impl Signal {
    pub(crate) fn new() -> (Self, Receiver<()>) {
        let (sender, receiver) = bounded(1);
        (Self(sender), receiver)
    }

    pub(super) fn notify(&self) {
        // Otherwise a notification is already pending, or the thread ended.
        let _ = self.0.try_send(());
    }
}

/// Sends a value to a thread. If the thread ended or gave up, the value is no longer needed.
pub(super) fn deliver<T>(to: &Sender<T>, value: T) {
    let _ = to.send(value);
}
