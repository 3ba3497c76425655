//! Hands undeliverable envelopes back to the application, and counts them for the final report.

use std::sync::Arc;

use crate::event::{Event, ReturnReason};
use crate::id::Pid;
use crate::message::Envelope;
use crate::report::Loss;
use crate::threads::events::{EventSink, Quota};
use crate::threads::questions::Questions;
use crate::threads::shared::Shared;

/// The byte limit on unread `Returned` events grows with the send window. A window below this size
/// counts as this size, so that a tiny window still leaves room for events.
const MIN_RETURNED: usize = 1024 * 1024;

/// Hands undeliverable envelopes back to the application, and counts them.
pub(crate) struct Returns {
    pub(super) events: EventSink,
    questions: Arc<Questions>,
    /// How many messages were returned to the sender, for each peer and reason. All unknown pids
    /// share one entry, so that the list stays bounded.
    counts: Vec<Count>,
}

/// How many ordinary messages to one peer were returned to the sender for one reason.
struct Count {
    peer: Pid,
    reason: ReturnReason,
    messages: u64,
}

impl Returns {
    pub(super) fn new(shared: &Shared) -> Self {
        let window = shared.options.limits.window;
        Self {
            events: shared.sink(Quota::Windows(window.max(MIN_RETURNED))),
            questions: Arc::clone(&shared.questions),
            counts: Vec::new(),
        }
    }

    /// Emits a `Returned` event. For a question, the asker gets an error instead.
    pub(super) fn hand_back(&mut self, peer: Pid, envelope: Envelope, reason: ReturnReason) {
        if !envelope.delivery.is_for_one_process() {
            self.count(peer, reason);
        }
        if envelope.is_question() {
            self.questions.return_to_asker(peer, &envelope, reason);
        } else {
            self.events.emit(Event::Returned { peer, envelope, reason });
        }
    }

    fn count(&mut self, peer: Pid, reason: ReturnReason) {
        let is_same = |count: &&mut Count| {
            count.reason == reason && (count.peer == peer || reason == ReturnReason::NoSuchPeer)
        };
        match self.counts.iter_mut().find(is_same) {
            Some(count) => count.messages += 1,
            None => self.counts.push(Count { peer, reason, messages: 1 }),
        }
    }

    /// Returns the counts of undeliverable messages for the final report, by peer and reason.
    pub(super) fn losses(&self) -> Vec<Loss> {
        let loss =
            |&Count { peer, reason, messages: count }| Loss::Returned { peer, count, reason };
        self.counts.iter().map(loss).collect()
    }
}
