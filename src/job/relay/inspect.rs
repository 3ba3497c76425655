//! Test-only access to the relay, for the checks of the simulation.

use crossbeam_channel::Sender;

use super::{Relay, Wakeup};
use crate::job::protocol::Protocol;
use crate::message::Envelope;

impl<S> Relay<S> {
    pub(in crate::job) fn protocol(&self) -> &Protocol {
        &self.protocol
    }

    /// Returns a `Wakeup` for the next envelope in the server's inbox, even if an earlier event is
    /// pending. This simulates a race in `Relay::wait`, in which an event and an envelope both
    /// arrive just after the check for events.
    pub(in crate::job) fn wake_for_envelope(&self) -> Option<Wakeup> {
        self.network.inbox.try_recv().ok().map(Wakeup::Envelope)
    }

    /// Returns the sender of the closure's inbox, unless that is closed.
    pub(in crate::job) fn inbox_sender(&self) -> Option<&Sender<Envelope>> {
        self.inbox.sender()
    }

    /// Returns the received messages that the closure cannot read yet.
    pub(in crate::job) fn withheld(&self) -> impl Iterator<Item = &Envelope> {
        self.inbox.queue().iter()
    }

    pub(in crate::job) fn is_outbox_closed(&self) -> bool {
        self.outbox.is_none()
    }
}
