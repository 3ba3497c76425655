//! Keeps answers and expired questions out of the inbox.

use std::sync::Arc;

use crate::message::{Delivery, Envelope, Role};
use crate::threads::answering::Answering;
use crate::threads::questions::{End, Questions};
use crate::threads::shared::Shared;
use crate::time::Time;

/// Routes the received envelopes that are not ordinary messages, such as questions and answers.
#[derive(Debug)]
pub(crate) struct Router {
    questions: Arc<Questions>,
    answering: Arc<Answering>,
}

impl Router {
    pub(super) fn new(shared: &Shared) -> Self {
        Self { questions: Arc::clone(&shared.questions), answering: Arc::clone(&shared.answering) }
    }

    /// Returns the envelope as the application should get it, if it belongs in the inbox. An
    /// answer goes to its call instead. A question is dropped if it has expired by `peer_time`, a
    /// time on its sender's clock.
    #[inline]
    pub(super) fn route(&self, mut envelope: Envelope, peer_time: Time) -> Option<Envelope> {
        if envelope.role.answers() {
            self.questions.lock().answer(envelope);
            return None;
        }
        // The sender's options must not apply if the application forwards the envelope.
        envelope.delivery = Delivery::NONE;
        if envelope.is_question() {
            return self.answering.admit(&mut envelope, peer_time).then_some(envelope);
        }
        envelope.role = Role::EXPENDABLE;
        Some(envelope)
    }

    /// Passes the answers at the start of `envelopes` to their calls, and returns the first
    /// envelope that is not an answer. Locks the table of calls only once for all of them, because
    /// the threads that make calls compete for that lock.
    pub(crate) fn route_answers(
        &self,
        envelopes: impl Iterator<Item = Envelope>,
    ) -> Option<Envelope> {
        let mut calls = self.questions.lock();
        for envelope in envelopes {
            if !envelope.role.answers() {
                return Some(envelope);
            }
            calls.answer(envelope);
        }
        None
    }
}

impl Drop for Router {
    /// Ends all open calls with `End::Failed`, because no answer can reach them any more. This
    /// matters only if a thread of the server has failed. Otherwise the calls have already ended,
    /// with a more precise reason.
    fn drop(&mut self) {
        self.questions.lock().end(End::Failed);
    }
}
