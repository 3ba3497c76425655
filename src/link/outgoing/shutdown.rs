//! Ends a link when this server leaves or removes the peer, and resumes it.

use std::time::Duration;

use super::stats::Counts;
use super::{Outgoing, SendQueue};
use crate::event::Reason;
use crate::id::IncarnationNumber;
use crate::link::frame::{Frame, Intake, Payload};

impl Outgoing {
    /// Queues a goodbye to the peer after everything else. Nothing may be pushed afterwards.
    pub(crate) fn say_goodbye(&mut self) {
        if !self.leaving {
            self.leaving = true;
            self.resumed = false;
            self.goodbye_due = true;
        }
    }

    /// Handles the removal of the peer. Drops everything that the peer has not acknowledged.
    /// Returns the last frames for it, a goodbye and a heartbeat, if the peer can receive them.
    /// They are never resent.
    pub(crate) fn retire(&mut self, now: Duration) -> Vec<Frame> {
        let reachable = self.can_receive(now);
        self.streams.iter_mut().for_each(|queue| queue.drop_all(Reason::Removed));
        self.leaving = false;
        self.say_goodbye();
        self.congestion.restart();
        let goodbye = if reachable { self.poll_transmit(now) } else { None };
        let mut final_frame = reachable.then(|| self.final_frame(now));
        if let Some(frame) = &mut final_frame {
            // The peer does not have to wait for this server.
            frame.header.settled = true;
        }
        goodbye.into_iter().chain(final_frame).collect()
    }

    /// Resumes the link to a peer that is added again. The streams continue where they were, since
    /// a running process of the peer remembers them.
    pub(crate) fn revive(&mut self, now: Duration) {
        for queue in &mut self.streams {
            queue.drop_all(Reason::Removed);
            queue.counts = Counts::default();
            #[cfg(test)]
            drop(queue.take_acknowledged());
        }
        let streams = std::mem::take(&mut self.streams);
        *self = Self { streams, resumed: true, ..Self::new(self.ends, self.limits, now) };
        self.go_back();
    }

    /// Whether the peer can still receive the last frames of this process.
    pub(crate) fn can_receive(&self, now: Duration) -> bool {
        self.peer.presence.listens() && self.intake() != Intake::Ended && self.is_reachable(now)
    }

    /// Whether the shutdown need not wait for this link. Either it is settled, or only the goodbye
    /// is left and the peer is not heard.
    pub(crate) fn awaits_nothing(&self) -> bool {
        self.is_settled() || !self.peer.presence.listens() && self.oldest().is_none()
    }

    /// Whether everything that was accepted is acknowledged or dropped, and the goodbye is
    /// acknowledged.
    pub(crate) fn is_settled(&self) -> bool {
        let ended = self.intake() == Intake::Ended;
        self.leaving && (!self.goodbye_due && self.is_empty() || ended)
    }

    /// Whether neither server waits for the other any more.
    pub(crate) fn is_finished(&self) -> bool {
        let ended = self.intake() == Intake::Ended;
        self.is_settled() && (ended || self.peer.presence.has_left() && self.peer.settled)
    }

    /// Whether there is nothing to send to the peer until it restarts.
    pub(crate) fn is_dormant(&self) -> bool {
        self.intake() == Intake::Ended || self.is_finished()
    }

    /// Returns the last frame of this process. It tells the peer that this server accepts no more
    /// envelopes.
    pub(crate) fn final_frame(&mut self, now: Duration) -> Frame {
        self.peer.ack_to_send.intake = Intake::Ended;
        self.heartbeat(now)
    }

    /// Returns the payloads that were accepted and never acknowledged, in order. Each comes with
    /// the process that it is bound to, if any.
    pub(crate) fn into_undelivered(
        self,
    ) -> impl Iterator<Item = (Payload, Option<IncarnationNumber>)> {
        self.streams.into_iter().flat_map(SendQueue::into_payloads)
    }
}
