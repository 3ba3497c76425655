//! The receiving ends of the outboxes.

use std::collections::VecDeque;

use crossbeam_channel::{Receiver, TryRecvError, never};

use crate::id::Pid;
use crate::link::frame::StreamId;
use crate::message::{Envelope, Recipient};
use crate::threads::output::backlog::Sizes;

/// The receiving end of an outbox.
#[derive(Debug)]
pub(crate) struct Outbox {
    envelopes: Receiver<Envelope>,
    /// The peer that receives everything in it, whatever the envelopes say.
    pub(super) peer: Option<Pid>,
    pub(super) stream: StreamId,
    /// Envelopes that were taken out and have to wait for room.
    deferred: VecDeque<Envelope>,
    /// The room that the first of them waits for.
    pub(super) waits_for: Option<Needed>,
    /// The sizes of the envelopes that were taken out.
    pub(super) sizes: Sizes,
    has_ended: bool,
}

/// How much room an envelope needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needed {
    /// Room for a batch.
    Batch,
    Bytes(usize),
}

impl Outbox {
    pub(crate) fn new(envelopes: Receiver<Envelope>, peer: Option<Pid>, stream: StreamId) -> Self {
        let (deferred, sizes) = (VecDeque::new(), Sizes::default());
        Self { envelopes, peer, stream, deferred, waits_for: None, sizes, has_ended: false }
    }

    /// The next envelope, if there is one.
    #[inline]
    pub(super) fn next(&mut self) -> Option<Envelope> {
        if let Some(envelope) = self.deferred.pop_front() {
            return Some(envelope);
        }
        match self.envelopes.try_recv() {
            Ok(envelope) => Some(addressed(envelope, self.peer)),
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Disconnected) => {
                self.has_ended = true;
                None
            }
        }
    }

    /// Keeps an envelope that was received from the [`source`](Self::source).
    pub(super) fn handle_received(&mut self, envelope: Envelope) {
        self.deferred.push_back(addressed(envelope, self.peer));
    }

    /// Puts back the envelope that was taken out last.
    pub(super) fn put_back(&mut self, envelope: Envelope) {
        self.deferred.push_front(envelope);
    }

    pub(super) fn first_deferred(&self) -> Option<&Envelope> {
        self.deferred.front()
    }

    pub(super) fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Whether all senders were dropped and the outbox is empty.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Closes the outbox. Takes out what it holds, up to twice its capacity, so that applications
    /// that go on sending cannot keep it open. Returns how many envelopes were discarded.
    pub(super) fn close(&mut self) -> usize {
        let most = 2 * self.envelopes.len().max(self.envelopes.capacity().unwrap_or_default());
        let peer = self.peer;
        let held = self.envelopes.try_iter().take(most);
        self.deferred.extend(held.map(|envelope| addressed(envelope, peer)));
        let left = self.envelopes.len();
        self.envelopes = never();
        left
    }

    /// Takes out all envelopes that wait for room.
    pub(super) fn take_deferred(&mut self) -> VecDeque<Envelope> {
        std::mem::take(&mut self.deferred)
    }

    /// The channel to wait for, unless envelopes already wait for room.
    pub(super) fn source(&self) -> Option<&Receiver<Envelope>> {
        self.deferred.is_empty().then_some(&self.envelopes)
    }

    /// Estimates how many bytes the channel holds.
    pub(super) fn waiting_bytes(&self) -> usize {
        let next = self.deferred.front().map_or(0, |envelope| envelope.msg.len());
        self.sizes.estimate(self.envelopes.len(), next)
    }

    /// How many envelopes the channel holds, and its capacity.
    pub(super) fn fill(&self) -> (usize, usize) {
        (self.envelopes.len(), self.envelopes.capacity().unwrap_or_default())
    }
}

/// Addresses the envelope to the peer of the outbox, if it has one.
#[inline]
fn addressed(mut envelope: Envelope, peer: Option<Pid>) -> Envelope {
    if let Some(pid) = peer {
        envelope.to = Recipient::Peer(pid);
    }
    envelope
}
