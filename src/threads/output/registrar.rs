//! Passes the outboxes that the application opens to the output thread.

use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, unbounded};

use super::outbox::OutboxReceiver;
use crate::sync::Mutex;

/// The sending end of the channel of new outboxes, which the output thread can close.
///
/// That thread could not simply empty the channel and drop it. An outbox that was opened between
/// these two steps would accept messages, and neither a flush nor `finish` would notice their loss.
#[derive(Clone, Debug)]
pub(crate) struct Registrar(Arc<Mutex<Option<Sender<OutboxReceiver>>>>);

impl Registrar {
    pub(crate) fn new() -> (Self, Receiver<OutboxReceiver>) {
        let (sender, new_outboxes) = unbounded();
        (Self(Arc::new(Mutex::new(Some(sender)))), new_outboxes)
    }

    /// Passes on the receiving end of an outbox. If the server is ending, drops that end instead,
    /// which disconnects the outbox.
    pub(crate) fn register(&self, outbox: OutboxReceiver) {
        if let Some(sender) = &*self.0.lock() {
            // This fails only if the output thread has died, and then also drops the end.
            let _ = sender.send(outbox);
        }
    }

    /// Refuses all further outboxes. Those that were registered stay in the channel.
    pub(super) fn close(&self) {
        *self.0.lock() = None;
    }
}
