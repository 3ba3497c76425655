//! Keeps answers and expired questions out of the inbox.

use std::sync::Arc;

use crate::message::{DeliveryOptions, Envelope, EnvelopeRole};
use crate::threads::calls::asker_tracker::AskerTracker;
use crate::threads::calls::{CallsEndCause, SharedCallTable};
use crate::threads::shared::SharedServerState;
use crate::time::Time;

/// Routes the received envelopes that are not ordinary messages, such as questions and answers.
#[derive(Debug)]
pub(crate) struct InboxRouter {
    call_table: Arc<SharedCallTable>,
    asker_tracker: Arc<AskerTracker>,
}

impl InboxRouter {
    pub(super) fn new(shared: &SharedServerState) -> Self {
        Self {
            call_table: Arc::clone(&shared.call_table),
            asker_tracker: Arc::clone(&shared.asker_tracker),
        }
    }

    /// Prepares an envelope for the inbox, or returns `None` if it does not belong there. An answer
    /// goes to its call instead. A question is dropped if its deadline has passed at `peer_time`,
    /// which is a time on the sender's clock.
    #[inline]
    pub(super) fn route(&self, mut envelope: Envelope, peer_time: Time) -> Option<Envelope> {
        if envelope.role.is_received_answer() {
            self.call_table.lock().handle_answer(envelope);
            return None;
        }
        // The sender's options must not apply if the application forwards the envelope.
        envelope.delivery = DeliveryOptions::NONE;
        if envelope.is_question() {
            return self.asker_tracker.admit(&mut envelope, peer_time).then_some(envelope);
        }
        envelope.role = EnvelopeRole::EXPENDABLE;
        Some(envelope)
    }

    /// Passes the answers at the start of `envelopes` to their calls, and returns the first
    /// envelope that is not an answer. Locks the table of calls only once for all of them, because
    /// the threads that make calls compete for that lock.
    pub(crate) fn route_answers(
        &self,
        envelopes: impl Iterator<Item = Envelope>,
    ) -> Option<Envelope> {
        let mut calls = self.call_table.lock();
        for envelope in envelopes {
            if !envelope.role.is_received_answer() {
                return Some(envelope);
            }
            calls.handle_answer(envelope);
        }
        None
    }
}

impl Drop for InboxRouter {
    /// Ends all open calls with `CallsEndCause::Failed`, because no answer can reach them any more.
    /// This matters only if a thread of the server has failed. Otherwise the calls have already
    /// ended, with a more precise reason.
    fn drop(&mut self) {
        self.call_table.lock().end(CallsEndCause::Failed);
    }
}
