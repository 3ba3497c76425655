//! Passes the outboxes that the application opens to the output thread.

use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, unbounded};

use super::outbox::OutboxReceiver;
use crate::sync::Mutex;

/// The sending end of the channel of new outboxes, which the output thread can close.
///
/// The sender is behind a lock, so that closing cannot race with `register`. Without the lock, the
/// output thread would have to empty the channel and then drop it. An outbox that was opened
/// between these two steps would accept messages, and neither a flush nor `finish` would notice
/// their loss.
#[derive(Clone, Debug)]
pub(crate) struct OutboxRegistrar(Arc<Mutex<Option<Sender<OutboxReceiver>>>>);

impl OutboxRegistrar {
    pub(crate) fn new() -> (Self, Receiver<OutboxReceiver>) {
        let (sender, new_outboxes) = unbounded();
        (Self(Arc::new(Mutex::new(Some(sender)))), new_outboxes)
    }

    /// Passes the receiving end of a new outbox to the output thread. If the server is ending,
    /// drops `outbox` instead, which disconnects it.
    pub(crate) fn register(&self, outbox: OutboxReceiver) {
        if let Some(sender) = &*self.0.lock() {
            // Sending fails only if the output thread has died. The error then drops `outbox`,
            // which disconnects it.
            let _ = sender.send(outbox);
        }
    }

    /// Refuses all further outboxes. Those that were registered stay in the channel.
    pub(super) fn close(&self) {
        *self.0.lock() = None;
    }
}
