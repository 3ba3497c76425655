//! The states through which a sender goes when it closes its link to a peer.
//!
//! A server ends a link with a *goodbye*, a last payload that follows all messages. The link
//! normally goes from `Open` through `Closing` to `Closed`. The test in `link/tests.rs` shows this
//! frame by frame.

/// Whether a link is open, closing or closed. The method [`after`](Self::after) defines the
/// transitions between these states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum LinkState {
    /// The link accepts new envelopes for the peer.
    Open,
    /// The link accepts envelopes again, because this server has removed the peer and added it
    /// back. Each header tells the peer that the goodbye sent at the removal no longer counts.
    Resumed,
    /// The link accepts no new envelopes. It delivers the queued ones, and then a goodbye, which
    /// tells the peer that this server is leaving.
    Closing,
    /// The peer has acknowledged the goodbye, and therefore all messages.
    Closed,
    /// The link cannot finish closing, because the peer has closed its inbox and accepts no more
    /// payloads. The queued envelopes are kept in case the peer restarts.
    Suspended,
}

/// What changes the state of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkEvent {
    /// This server has sent its last message.
    Leave,
    /// This server has removed the peer from its configuration.
    Remove,
    GoodbyeAcknowledged,
    PeerRestarted,
    PeerInboxClosed,
    PeerInboxOpen,
}

impl LinkState {
    /// Returns the state that follows an event.
    pub(super) fn after(self, event: LinkEvent) -> Self {
        use LinkEvent::*;
        use LinkState::*;

        match (self, event) {
            (Open | Resumed, Leave) => Closing,
            (Closing | Suspended, GoodbyeAcknowledged) => Closed,
            (Closing, PeerInboxClosed) => Suspended,
            (Suspended, PeerInboxOpen) => Closing,
            // The restarted peer does not know that this server has left, so say goodbye again.
            (Closed, PeerRestarted) => Closing,
            // If the peer is added again, `Outgoing::revive` starts a new link in `Resumed`.
            (_, Remove) => Closing,
            (state, _) => state,
        }
    }

    pub(super) fn is_open(self) -> bool {
        matches!(self, Self::Open | Self::Resumed)
    }

    /// Returns whether this server has left the link, and expects no further acknowledgement. Each
    /// frame header then has the flag `settled`. The flag tells the peer that this server has left,
    /// even if the peer's inbox is closed and cannot take a goodbye message.
    pub(super) fn is_settled(self) -> bool {
        matches!(self, Self::Closed | Self::Suspended)
    }
}
