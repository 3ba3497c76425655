//! The states through which a sender goes when it closes its link to a peer.
//!
//! A link normally goes from `Open` through `Closing` to `Closed`. A test in `link/tests.rs` shows
//! this frame by frame.

/// Whether a link is open, closing or closed. The method [`after`](Self::after) defines the
/// transitions between these states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum LinkState {
    /// The link accepts new envelopes for the peer.
    Open,
    /// Like `Open`, but this server has removed the peer from its configuration and added it back.
    /// The removal told the peer that this server was leaving, so a flag in every frame now
    /// withdraws that goodbye.
    Resumed,
    /// The link accepts no new envelopes. It delivers the queued ones, and then a goodbye.
    Closing,
    /// The peer has acknowledged all messages, and the goodbye.
    Closed,
    /// This server is closing the link, but cannot deliver what is still queued, because the peer
    /// has closed its inbox. The queued envelopes are kept in case the peer restarts.
    ClosingBlocked,
}

/// What changes the state of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkEvent {
    /// This server is ending, and has queued its last message.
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
            (Closing | ClosingBlocked, GoodbyeAcknowledged) => Closed,
            (Closing, PeerInboxClosed) => ClosingBlocked,
            (ClosingBlocked, PeerInboxOpen) => Closing,
            // Only the peer's old process has received the goodbye. Send it to the new one too.
            (Closed, PeerRestarted) => Closing,
            // Removing the peer closes the link from any state, and no `LinkEvent` reopens it. If
            // the peer is added back, `OutgoingLink::revive` replaces the whole state.
            (_, Remove) => Closing,
            (state, _) => state,
        }
    }

    pub(super) fn is_open(self) -> bool {
        matches!(self, Self::Open | Self::Resumed)
    }

    /// Returns whether the link is closing and expects no further acknowledgement. Every header
    /// carries this flag, so even a peer that accepts no more payloads learns of it.
    pub(super) fn is_settled(self) -> bool {
        matches!(self, Self::Closed | Self::ClosingBlocked)
    }
}
