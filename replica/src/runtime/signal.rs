//! Wakes the engine.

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
        // Otherwise the thread has a notification already, or has ended.
        let _ = self.0.try_send(());
    }
}
