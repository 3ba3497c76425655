//! Wraps the inbox that `serve` reads, so that a stop can remove and decline the waiting questions,
//! even while a handler is stuck.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_channel::TryRecvError;

use crate::sync::Mutex;
use crate::{Asker, Envelope, Loss, Receiver, wait};

pub(super) struct ServiceInbox {
    channel: Receiver<Envelope>,
    asker: Asker,
    /// The messages that a [sweep](Self::sweep) has taken from the channel, and kept for the
    /// handlers. There are at most as many as the inbox holds.
    ///
    /// Every method that takes messages from the channel holds this lock, so a sweep cannot reorder
    /// the messages.
    kept: Mutex<VecDeque<Envelope>>,
    declines_questions: AtomicBool,
    /// The one-way messages on which a handler has failed, after the service's first failure.
    pub(super) failed: Mutex<Vec<Envelope>>,
    /// The ordinary messages that were [abandoned](Self::abandon).
    pub(super) unread: Mutex<Vec<Envelope>>,
}

impl ServiceInbox {
    pub(super) fn new(channel: Receiver<Envelope>, asker: Asker) -> Self {
        Self {
            channel,
            asker,
            kept: Mutex::default(),
            declines_questions: AtomicBool::new(false),
            failed: Mutex::default(),
            unread: Mutex::default(),
        }
    }

    /// Waits for the next envelope. Returns `None` at the end of the inbox.
    pub(super) fn next(&self) -> Option<Envelope> {
        let mut kept = self.kept.lock();
        kept.pop_front().or_else(|| wait::recv(&self.channel).ok())
    }

    /// Takes the next envelope from the channel, without waiting for one. After an error, call
    /// [`next`](Self::next), which also returns the messages in `kept`.
    #[inline]
    pub(super) fn try_next(&self) -> Result<Envelope, TryRecvError> {
        // Skipping the messages in `kept` cannot change the order. Only `sweep` fills `kept`, and
        // it leaves the channel empty for good. So while `kept` holds messages, `try_recv` fails.
        let _no_sweep = self.kept.lock();
        self.channel.try_recv()
    }

    /// Returns how many envelopes are waiting for a handler. Call this only once the drain has
    /// begun, because it needs the same lock as [`sweep`](Self::sweep).
    pub(super) fn len(&self) -> usize {
        self.kept.lock().len() + self.channel.len()
    }

    pub(super) fn decline_further_questions(&self) {
        self.declines_questions.store(true, Ordering::Relaxed);
    }

    /// Returns whether handlers must get no more questions.
    pub(super) fn declines_questions(&self) -> bool {
        self.declines_questions.load(Ordering::Relaxed)
    }

    /// Declines all waiting questions at once, and keeps the other messages for `next`.
    ///
    /// Call this only once the drain has begun. Before the drain, it could block for ever, because
    /// `next` holds the lock while it waits for a message.
    pub(super) fn sweep(&self) {
        let mut kept = self.kept.lock();
        while let Ok(envelope) = wait::recv(&self.channel) {
            if envelope.is_question() {
                self.decline(&envelope);
            } else {
                kept.push_back(envelope);
            }
        }
    }

    /// Empties the inbox for good. Declines the questions, as [`sweep`](Self::sweep) does, moves
    /// the ordinary messages to `unread`, and drops the rest.
    pub(super) fn abandon(&self) {
        self.sweep();
        self.unread.lock().extend(self.kept.lock().drain(..).filter(Envelope::is_ordinary));
    }

    /// Returns a `Loss` that counts the messages in `unread`, or `None` if there are none.
    pub(super) fn loss(&self) -> Option<Loss> {
        let count = self.unread.lock().len() as u64;
        (count > 0).then_some(Loss::Unread { count })
    }

    pub(super) fn decline(&self, question: &Envelope) {
        // If the decline cannot be sent, the call fails, so the caller still gets an error.
        let _ = self.asker.decline(question);
    }
}
