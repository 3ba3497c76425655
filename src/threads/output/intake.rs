//! Takes envelopes from the outboxes while their receivers have room.

use std::time::Duration;

use crossbeam_channel::{TryRecvError, never};

use super::Output;
use crate::link::wire::ENVELOPE_OVERHEAD;
use crate::link::{FRAME_OVERHEAD, Room};
use crate::message::Recipient;
use crate::threads::idle::back_off;
use crate::threads::lifecycle::Step;
use crate::threads::output::dispatch::Dispatched;
use crate::threads::output::outbox::{Needed, Outbox};
use crate::threads::output::packer::MAX_BATCH;

/// A turn with this many envelopes shows that the application sends a stream of them. Then the
/// outbox is given time to fill.
const STREAM: usize = 256;

/// A turn with fewer envelopes and bytes than this is hardly worth its cost.
const FEW: usize = 32;
const FEW_BYTES: usize = 16 * 1024;

/// After how many bytes a turn takes nothing more from the outboxes.
const TURN: usize = 4 * MAX_BATCH;

/// How many envelopes a turn takes from one outbox at most: as many as fit into a frame. Envelopes
/// without a receiver fill no frame, so they need this bound.
const MOST: usize = MAX_BATCH / ENVELOPE_OVERHEAD;

/// What a turn took from the outboxes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Taken {
    pub(super) envelopes: usize,
    bytes: usize,
    /// How many outboxes were not empty, and the index of the last one.
    outboxes: usize,
    last: usize,
}

impl Taken {
    fn add(&mut self, envelopes: usize, bytes: usize, outbox: usize) {
        if envelopes > 0 {
            self.envelopes += envelopes;
            self.bytes += bytes;
            self.outboxes += 1;
            self.last = outbox;
        }
    }

    /// The number of envelopes, if a later turn could have taken more at the same cost.
    pub(super) fn few(&self) -> Option<usize> {
        let few = (1..FEW).contains(&self.envelopes) && self.bytes < FEW_BYTES;
        few.then_some(self.envelopes)
    }
}

impl Output {
    /// Takes up to one frame from each outbox, unless a receiver has no room for it.
    pub(super) fn take_outboxes(&mut self, now: Duration) {
        self.taken = Taken::default();
        self.adopt_outboxes();
        // The first outbox finds the most room, so they take turns.
        let first = self.next_outbox;
        self.next_outbox = first.wrapping_add(1);
        for position in 0..self.outboxes.len() {
            self.take_outbox(first.wrapping_add(position) % self.outboxes.len(), now);
            if self.taken.bytes >= TURN {
                self.next_outbox = first.wrapping_add(position + 1);
                break;
            }
        }
        self.remove_ended_outboxes(now);
        self.note_stalls(now);
    }

    fn adopt_outboxes(&mut self) {
        loop {
            match self.setup.new_outboxes.try_recv() {
                Ok(outbox) => self.outboxes.push(outbox),
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => return self.setup.new_outboxes = never(),
            }
        }
    }

    fn take_outbox(&mut self, at: usize, now: Duration) {
        let Some(first) = self.outboxes[at].next() else { return };
        self.outboxes[at].put_back(first);
        let (peer, stream) = (self.outboxes[at].peer, self.outboxes[at].stream);
        let to = peer.map_or(Recipient::Broadcast, Recipient::Peer);
        self.outboxes[at].waits_for = None;
        self.measure_rooms(to, stream, now);
        let (mut envelopes, mut bytes) = (0, 0);
        while envelopes < MOST {
            let Some(envelope) = self.outboxes[at].next() else { break };
            let dispatched = self.dispatch(&envelope, stream, now);
            if let Dispatched::Next | Dispatched::Waits(_) = dispatched {
                self.outboxes[at].put_back(envelope);
                if let Dispatched::Waits(needed) = dispatched {
                    self.outboxes[at].waits_for = Some(needed);
                }
                break;
            }
            envelopes += 1;
            bytes += envelope.msg.len();
            if dispatched == Dispatched::Alone {
                break;
            }
        }
        self.flush(stream, now);
        self.outboxes[at].sizes.add(envelopes, bytes);
        self.taken.add(envelopes, bytes, at);
    }

    /// Removes outboxes without senders. With the last one, the server begins to leave.
    fn remove_ended_outboxes(&mut self, now: Duration) {
        if !self.outboxes.iter().any(Outbox::has_ended) {
            return;
        }
        self.outboxes.retain(|outbox| !outbox.has_ended());
        if self.outboxes.is_empty() && self.setup.new_outboxes.is_empty() {
            self.advance(Step::OutboxEnded, now);
        }
    }

    /// Closes the outboxes. What they hold now is still sent.
    pub(super) fn close_outboxes(&mut self) {
        self.adopt_outboxes();
        self.setup.new_outboxes = never();
        let left: usize = self.outboxes.iter_mut().map(Outbox::close).sum();
        self.setup.counters.update(|stats| stats.discarded += left as u64);
    }

    /// Whether no envelope from an outbox waits for room.
    pub(super) fn has_no_deferred(&self) -> bool {
        !self.outboxes.iter().any(Outbox::has_deferred)
    }

    /// Accepts all envelopes that wait for room, even if there is none.
    pub(super) fn accept_deferred(&mut self, now: Duration) {
        for at in 0..self.outboxes.len() {
            let stream = self.outboxes[at].stream;
            for envelope in self.outboxes[at].take_deferred() {
                match self.addressee(envelope.to) {
                    Some(addressee) => self.push_alone(&envelope, addressee, stream, now),
                    None => self.return_unaddressed(envelope),
                }
            }
        }
    }

    /// If the application sends a stream of envelopes, waits until the outbox has filled. Larger
    /// batches cost less, and the two threads do not disturb each other.
    pub(super) fn let_outbox_fill(&self) {
        let streams = self.taken.envelopes >= STREAM && self.taken.outboxes == 1;
        if let Some(outbox) = self.outboxes.get(self.taken.last).filter(|_| streams) {
            let (_, capacity) = outbox.fill();
            back_off(|| outbox.fill().0, capacity / 2);
        }
    }

    fn note_stalls(&mut self, now: Duration) {
        let waits = self.outboxes.iter().any(|outbox| outbox.waits_for.is_some());
        if waits || std::mem::take(&mut self.any_stall) {
            for at in 0..self.setup.peers.len() {
                let blocks_outbox = waits && self.blocks_outbox(at, now);
                self.any_stall |= blocks_outbox;
                self.setup.peers[at].note_stall(blocks_outbox, now);
            }
        }
    }

    /// Whether this peer blocks an outbox.
    pub(super) fn blocks_outbox(&self, at: usize, now: Duration) -> bool {
        self.outboxes.iter().any(|outbox| self.waits_for(outbox, at, now))
    }

    /// Whether an outbox that was blocked can continue.
    pub(super) fn is_unblocked(&self, now: Duration) -> bool {
        let peers = 0..self.setup.peers.len();
        let is_free = |outbox: &Outbox| !peers.clone().any(|at| self.waits_for(outbox, at, now));
        self.outboxes.iter().any(|outbox| outbox.has_deferred() && is_free(outbox))
    }

    /// Whether the first envelope of an outbox waits for room at this peer.
    fn waits_for(&self, outbox: &Outbox, at: usize, now: Duration) -> bool {
        let (Some(needed), Some(first)) = (outbox.waits_for, outbox.first_deferred()) else {
            return false;
        };
        let link = &self.setup.peers[at].link;
        let is_for_it = match first.to {
            Recipient::Peer(pid) => pid == link.ends().peer,
            Recipient::Broadcast => true,
        };
        let bytes = match needed {
            Needed::Batch => self.packer.limit_for(at) + FRAME_OVERHEAD,
            Needed::Bytes(bytes) => bytes,
        };
        is_for_it && link.room(bytes, outbox.stream, now) == Room::Wait
    }
}
