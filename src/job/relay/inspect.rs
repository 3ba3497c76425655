//! Test-only access to the relay, for the checks of the simulation.

use crossbeam_channel::Sender;

use super::{JobRelay, WakeupReason};
use crate::job::protocol::JobProtocol;
use crate::message::Envelope;

impl<S> JobRelay<S> {
    pub(in crate::job) fn protocol(&self) -> &JobProtocol {
        &self.protocol
    }

    /// Returns a `WakeupReason` for the next envelope in the server's inbox, even if an earlier
    /// event is pending. This simulates a race in `JobRelay::wait`, in which an event and an
    /// envelope both arrive just after the check for events.
    pub(in crate::job) fn wake_for_envelope(&self) -> Option<WakeupReason> {
        self.server_mailbox.inbox.try_recv().ok().map(WakeupReason::Envelope)
    }

    /// Returns the sender of the closure's inbox, or `None` if the inbox is closed.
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
