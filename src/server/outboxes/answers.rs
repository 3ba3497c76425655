//! The outbox in which answers to one peer wait.

use std::collections::VecDeque;

use crossbeam_channel::{Sender, TrySendError};

use crate::message::{Envelope, copy_if_small};
use crate::sync::Mutex;

/// The outbox accepts any number of answers while they total fewer bytes than this.
const MIN_BYTES: usize = 64 << 20;

/// How many refusals a full outbox still accepts, so that the peer's call can fail at once instead
/// of timing out. A refusal has at most 1 KiB.
const SPARE_REFUSALS: usize = 1 << 16;

/// Queues the answers to one peer. It wraps an unbounded channel, which allocates memory only for
/// the queued answers, and enforces its own limits.
///
/// Sending an answer must not block, so a full outbox rejects the answer. The outbox is full once
/// it holds at least `min_answers` answers and at least `MIN_BYTES` bytes. The second condition
/// allows for a burst of small answers, as when many of the peer's threads ask at once.
#[derive(Debug)]
pub(crate) struct AnswerOutbox {
    channel: Sender<Envelope>,
    /// The outbox always accepts this many answers, however large they are.
    min_answers: usize,
    queued: Mutex<QueuedAnswerSizes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseKind {
    Answer,
    /// A refusal or a decline.
    Refusal,
}

/// Tracks the sizes of the answers that may still be in the outbox's channel, so that their total
/// can be limited.
#[derive(Debug, Default)]
struct QueuedAnswerSizes {
    /// For each answer, oldest first: its size in bytes, and whether it is one of the
    /// `SPARE_REFUSALS` that a full outbox accepts.
    entries: VecDeque<(usize, bool)>,
    bytes: usize,
    /// How many of the `entries` are refusals that were accepted although the outbox was full.
    spares: usize,
}

impl AnswerOutbox {
    pub(super) fn new(channel: Sender<Envelope>, min_answers: usize) -> Self {
        Self { channel, min_answers, queued: Mutex::default() }
    }

    /// Queues the answer, unless the outbox is full. It is full if it holds at least `min_answers`
    /// answers, and they total at least `MIN_BYTES`. A full outbox still accepts up to
    /// `SPARE_REFUSALS` refusals.
    pub(crate) fn try_send(
        &self,
        mut answer: Envelope,
        response: ResponseKind,
    ) -> Result<(), TrySendError<Envelope>> {
        let mut queued = self.queued.lock();
        queued.keep_newest(self.channel.len());
        let has_many = queued.entries.len() >= self.min_answers;
        let is_full = has_many && queued.bytes >= MIN_BYTES;
        if is_full && (response == ResponseKind::Answer || queued.spares == SPARE_REFUSALS) {
            return Err(TrySendError::Full(answer));
        }
        if has_many {
            // Beyond `min_answers`, only `MIN_BYTES` bounds the memory, and that limit counts just
            // the answer's own length. But a small answer may be a slice of a received batch, and
            // would keep the whole batch in memory. So copy it.
            answer.msg = copy_if_small(&answer.msg);
        }
        let size = size_of::<Envelope>() + answer.msg.len();
        self.channel.try_send(answer)?;
        queued.entries.push_back((size, is_full));
        queued.bytes += size;
        queued.spares += usize::from(is_full);
        Ok(())
    }
}

impl QueuedAnswerSizes {
    /// Forgets the sizes of answers that have left the channel. `count` is the number of answers
    /// still in the channel, which are always the newest ones.
    fn keep_newest(&mut self, count: usize) {
        let taken = self.entries.len().saturating_sub(count);
        for (size, is_spare) in self.entries.drain(..taken) {
            self.bytes -= size;
            self.spares -= usize::from(is_spare);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use crossbeam_channel::unbounded;

    use super::*;
    use crate::tests::fixtures::PEER;

    /// Sends answers of this size until the outbox is full, and returns their number.
    fn fill(outbox: &AnswerOutbox, bytes: usize) -> usize {
        let msg = Bytes::from(vec![0; bytes]);
        let mut sent = 0;
        while outbox.try_send(Envelope::to(PEER, msg.clone()), ResponseKind::Answer).is_ok() {
            sent += 1;
        }
        sent
    }

    #[test]
    fn small_answers_are_limited_by_their_memory() {
        let (sender, receiver) = unbounded();
        let outbox = AnswerOutbox::new(sender, 4);
        assert_eq!(fill(&outbox, 1 << 20), 64);
        assert_eq!(receiver.try_iter().take(10).count(), 10);
        assert_eq!(fill(&outbox, 1 << 20), 10);
    }

    #[test]
    fn a_full_outbox_accepts_a_limited_number_of_refusals_however_many_answers_fill_it() {
        let (sender, receiver) = unbounded();
        let outbox = AnswerOutbox::new(sender, 4);
        let refuse = || outbox.try_send(Envelope::to(PEER, "no"), ResponseKind::Refusal).ok();
        for answer_bytes in [16 << 20, 500] {
            fill(&outbox, answer_bytes);
            assert_eq!(std::iter::from_fn(refuse).count(), SPARE_REFUSALS);
            receiver.try_iter().for_each(drop);
        }
    }

    #[test]
    fn large_answers_are_limited_by_their_number() {
        let (sender, _receiver) = unbounded();
        assert_eq!(fill(&AnswerOutbox::new(sender, 100), 1 << 20), 100);
    }

    #[test]
    fn only_a_limited_number_of_echoes_keep_the_batches_of_their_questions_alive() {
        let (sender, _receiver) = unbounded();
        let outbox = AnswerOutbox::new(sender, 4);
        let batches: Vec<_> = (0..100).map(|_| Bytes::from(vec![0; 1_000])).collect();
        for batch in &batches {
            outbox.try_send(Envelope::to(PEER, batch.slice(..10)), ResponseKind::Answer).unwrap();
        }
        assert_eq!(batches.iter().filter(|batch| !batch.is_unique()).count(), 4);
    }
}
