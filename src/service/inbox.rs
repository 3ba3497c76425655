//! The inbox as `serve` reads it. A stop can take out the questions, even while a handler is stuck.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_channel::TryRecvError;

use crate::sync::Mutex;
use crate::{Asker, Envelope, Loss, Receiver, wait};

pub(super) struct ServiceInbox {
    channel: Receiver<Envelope>,
    asker: Asker,
    /// The messages that a [sweep](Self::sweep) has left for the handlers: at most one inbox full.
    /// Whoever reads the channel holds this lock, so a sweep cannot reorder the messages.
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

    /// Takes the next envelope if it waits in the channel. After an error, call
    /// [`next`](Self::next).
    #[inline]
    pub(super) fn try_next(&self) -> Result<Envelope, TryRecvError> {
        // A sweep reads the channel to its end, so nothing there can overtake a kept message.
        let _no_sweep = self.kept.lock();
        self.channel.try_recv()
    }

    /// Returns how many envelopes wait. Like [`sweep`](Self::sweep), call this only after the
    /// drain.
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
    /// Call this only after the drain. Until then, a handler can hold the lock for as long as the
    /// inbox stays empty.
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

    /// Works like [`sweep`](Self::sweep), but leaves no message for the handlers.
    pub(super) fn abandon(&self) {
        self.sweep();
        self.unread.lock().extend(self.kept.lock().drain(..).filter(Envelope::is_ordinary));
    }

    /// Returns the loss of the messages that were abandoned, if any.
    pub(super) fn loss(&self) -> Option<Loss> {
        let count = self.unread.lock().len() as u64;
        (count > 0).then_some(Loss::Unread { count })
    }

    pub(super) fn decline(&self, question: &Envelope) {
        // If this fails, so does the call, which tells the caller.
        let _ = self.asker.decline(question);
    }
}
