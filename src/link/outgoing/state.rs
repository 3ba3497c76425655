//! The end of a link, as the sending half sees it.
//!
//! A server ends a link with a *goodbye*, a last payload that follows all messages. The usual way is
//! `Open`, `Closing`, `Closed`. The test in `link/tests.rs` shows it frame by frame.

/// How far a link is from its end. [`after`](Self::after) has all transitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum LinkState {
    /// The link accepts payloads.
    Open,
    /// The link accepts payloads again, because this server has removed the peer and added it back.
    /// Each header tells the peer that the earlier goodbye no longer counts.
    Resumed,
    /// The link accepts no more payloads. It delivers those that it holds, and then the goodbye.
    Closing,
    /// The peer has acknowledged the goodbye, and therefore all messages.
    Closed,
    /// The link would be `Closing`, but the peer's inbox is closed and takes not even a goodbye.
    /// Whatever the link still holds is kept for the peer's next process.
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
            // The new process needs a goodbye of its own.
            (Closed, PeerRestarted) => Closing,
            // If the peer is added again, `Outgoing::revive` starts a new link in `Resumed`.
            (_, Remove) => Closing,
            (state, _) => state,
        }
    }

    pub(super) fn is_open(self) -> bool {
        matches!(self, Self::Open | Self::Resumed)
    }

    /// Returns whether this server has left, and expects no further acknowledgement. Each header
    /// says so with the flag `settled`, which replaces the goodbye for a peer whose inbox is closed.
    pub(super) fn is_settled(self) -> bool {
        matches!(self, Self::Closed | Self::Suspended)
    }
}
