//! Passes envelopes on to the links of their receivers.

use std::time::Duration;

use super::Output;
use crate::event::{Event, Reason};
use crate::link::frame::{Kind, Payload, StreamId};
use crate::link::{FRAME_OVERHEAD, Returned, Room};
use crate::message::{Envelope, Recipient};
use crate::threads::output::outbox::Needed;
use crate::threads::output::packer::{Addressee, Fit};
use crate::threads::output::peer_sender::PeerSender;

/// What happened to an envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dispatched {
    /// It is in the current batch, or was returned.
    Gathered,
    /// It was sent as a payload of its own.
    Alone,
    /// It belongs in the next batch, since the current one is full.
    Next,
    /// It waits until a peer has room.
    Waits(Needed),
}

impl Output {
    /// Returns the receivers of an envelope, if they are peers.
    #[inline]
    pub(super) fn addressee(&self, to: Recipient) -> Option<Addressee> {
        match to {
            Recipient::Broadcast => Some(Addressee::All),
            Recipient::Peer(pid) => self.setup.peers.position(pid).map(Addressee::One),
        }
    }

    /// Finds out whether these peers have room for a batch.
    pub(super) fn measure_rooms(&mut self, to: Recipient, stream: StreamId, now: Duration) {
        let indices = self.addressee(to).map(|peers| peers.indices(self.setup.peers.len()));
        self.any_away = false;
        for peer in indices.unwrap_or_default() {
            let link = &self.setup.peers[peer].link;
            let limit = self.packer.limit(peer, link.max_batch().unwrap_or(usize::MAX));
            self.rooms[peer] = link.room(limit + FRAME_OVERHEAD, stream, now);
            self.any_away |= !link.can_receive(now);
        }
        self.packer.share_limits();
        self.any_full = self.rooms.contains(&Room::Wait);
    }

    #[inline]
    pub(super) fn dispatch(
        &mut self,
        envelope: &Envelope,
        stream: StreamId,
        now: Duration,
    ) -> Dispatched {
        let Some(addressee) = self.addressee(envelope.to) else {
            self.return_unaddressed(envelope.clone());
            return Dispatched::Gathered;
        };
        if envelope.delivery.is_bound() && !self.is_for_current_process(envelope, addressee, now) {
            return self.dispatch_bound(envelope, addressee, stream, now);
        }
        if envelope.delivery.never_waits() && self.any_away {
            self.update_absent_peers(stream, now);
        }
        match self.packer.fit(envelope.msg.len(), addressee) {
            Fit::Full => Dispatched::Next,
            Fit::Single => {
                self.flush(stream, now);
                self.dispatch_alone(envelope, addressee, stream, now)
            }
            Fit::Batch if self.must_wait(envelope, addressee) => Dispatched::Waits(Needed::Batch),
            Fit::Batch => {
                self.packer.push(envelope, addressee);
                Dispatched::Gathered
            }
        }
    }

    /// Takes feedback again. If the application was told that a peer is up, it must find it up.
    fn update_absent_peers(&mut self, stream: StreamId, now: Duration) {
        if self.setup.feedback.is_empty() {
            return;
        }
        self.flush(stream, now);
        self.take_feedback();
        self.measure_rooms(Recipient::Broadcast, stream, now);
    }

    /// Whether a receiver has no room for a batch with this envelope.
    fn must_wait(&self, envelope: &Envelope, addressee: Addressee) -> bool {
        let full = match addressee {
            Addressee::All => self.any_full,
            Addressee::One(peer) => self.rooms[peer] == Room::Wait,
        };
        full && !envelope.delivery.never_waits()
    }

    /// Whether an envelope for one process is for the peer's current one, which is reachable.
    fn is_for_current_process(
        &self,
        envelope: &Envelope,
        addressee: Addressee,
        now: Duration,
    ) -> bool {
        let Addressee::One(peer) = addressee else { return false };
        let link = &self.setup.peers[peer].link;
        link.peer_process() == envelope.session.process() && link.can_receive(now)
    }

    /// Sends an envelope for a process that seems to be gone.
    fn dispatch_bound(
        &mut self,
        envelope: &Envelope,
        addressee: Addressee,
        stream: StreamId,
        now: Duration,
    ) -> Dispatched {
        self.flush(stream, now);
        // If the application has heard of the process, the news of it is among the feedback.
        self.take_feedback();
        self.dispatch_alone(envelope, addressee, stream, now)
    }

    fn dispatch_alone(
        &mut self,
        envelope: &Envelope,
        addressee: Addressee,
        stream: StreamId,
        now: Duration,
    ) -> Dispatched {
        let bytes = envelope.msg.len();
        let waits = |peer: &PeerSender| {
            peer.link.room(bytes, stream, now) == Room::Wait && !peer.is_too_late_for(envelope)
        };
        let may_wait =
            bytes <= self.setup.limits.max_message as usize && !envelope.delivery.never_waits();
        let mut indices = addressee.indices(self.setup.peers.len());
        if may_wait && indices.any(|at| waits(&self.setup.peers[at])) {
            return Dispatched::Waits(Needed::Bytes(bytes));
        }
        self.push_alone(envelope, addressee, stream, now);
        Dispatched::Alone
    }

    /// Sends an envelope as a payload of its own, even if there is no room.
    pub(super) fn push_alone(
        &mut self,
        envelope: &Envelope,
        addressee: Addressee,
        stream: StreamId,
        now: Duration,
    ) {
        let (limit, bytes) = (self.setup.limits.max_message, envelope.msg.len());
        let Envelope { to, session, msg_id, ref msg, delivery, role, .. } = *envelope;
        for position in addressee.indices(self.setup.peers.len()) {
            let peer = &mut self.setup.peers[position];
            let kind = Kind::Single { to, msg_id, role: role.sent() };
            let payload = Payload::single(kind, delivery, msg.clone());
            let bound_to =
                if delivery.is_bound() { session.process() } else { peer.link.peer_process() };
            if bytes > limit as usize {
                let reason = Reason::TooLarge { limit };
                peer.link.refuse(Returned { payload, reason, bound_to }, stream);
            } else if peer.is_too_late_for(envelope) {
                peer.link.refuse(Returned { payload, reason: Reason::Restarted, bound_to }, stream);
            } else {
                let room = peer.link.room(bytes, stream, now);
                peer.push(payload, stream, bound_to, room, now);
            }
        }
    }

    pub(super) fn return_unaddressed(&mut self, mut envelope: Envelope) {
        let Recipient::Peer(peer) = envelope.to else { return };
        self.setup.counters.update(|stats| stats.no_such_peer += 1);
        envelope.from = self.setup.own;
        envelope.role = envelope.role.sent();
        let was_removed = self.setup.peers.was_removed(peer);
        let reason = if was_removed { Reason::Removed } else { Reason::NoSuchPeer };
        if self.setup.questions.return_to_asker(peer, &envelope, reason) {
            return;
        }
        self.setup.events.emit(Event::Undeliverable { peer, envelope, reason });
    }

    pub(super) fn flush(&mut self, stream: StreamId, now: Duration) {
        let (peers, rooms) = (&mut self.setup.peers, &self.rooms);
        self.packer.flush(|at, payload| {
            // Uses the room at the time of gathering. An envelope that does not wait must not find
            // room while others have to wait.
            let bound_to = peers[at].link.peer_process();
            peers[at].push(payload, stream, bound_to, rooms[at], now);
        });
    }
}
