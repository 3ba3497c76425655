//! The report from the receiving half of a link to the sending half.

use std::time::Duration;

use crate::id::IncarnationNumber;
use crate::link::frame::Acknowledgement;

/// The state of a peer, as the input thread reports it to the sending half of the link to this
/// peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PeerStatus {
    /// The peer's current process, if the peer was ever heard.
    pub(crate) incarnation: Option<IncarnationNumber>,
    pub(crate) presence: Presence,
    /// Whether the peer came up since the previous status. Comparing the presences would not show that, because
    /// a peer can leave and come back between two statuses.
    pub(crate) came_up: bool,
    /// When the peer was last heard.
    pub(crate) heard_at: Duration,
    /// The last acknowledgement from the peer.
    pub(crate) received_ack: Acknowledgement,
    /// The acknowledgement to send to the peer. Its field `silence` is left unset, because the sending half computes it
    /// at the moment it sends a frame.
    pub(crate) ack_to_send: Acknowledgement,
    pub(crate) ack_timing: AckTiming,
    /// The largest message that the peer accepts, in bytes.
    pub(crate) max_message: u32,
    /// Whether the peer has left and expects no further acknowledgement.
    pub(crate) settled: bool,
}

impl PeerStatus {
    /// The status before the first frame from the peer arrives.
    pub(crate) fn awaited(now: Duration) -> Self {
        Self {
            incarnation: None,
            presence: Presence::Awaited,
            came_up: false,
            heard_at: now,
            received_ack: Acknowledgement::NONE,
            ack_to_send: Acknowledgement::NONE,
            ack_timing: AckTiming::Immediate,
            max_message: u32::MAX,
            settled: false,
        }
    }
}

/// Whether the peer is up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Presence {
    /// No frame has arrived from the peer yet.
    #[default]
    Awaited,
    Up,
    /// The peer has been silent for the peer timeout, or refuses connections.
    Down,
    /// The peer has said goodbye, but is still heard.
    Left,
    /// The peer left and is no longer heard. The application only learns that it left.
    Gone,
}

impl Presence {
    /// Whether the peer is heard. A peer that is not heard gets only heartbeats.
    pub(crate) fn listens(self) -> bool {
        matches!(self, Self::Up | Self::Left)
    }

    pub(crate) fn is_down(self) -> bool {
        matches!(self, Self::Down | Self::Gone)
    }

    pub(crate) fn has_left(self) -> bool {
        matches!(self, Self::Left | Self::Gone)
    }
}

/// When to send an acknowledgement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum AckTiming {
    /// With the next frame, whatever it carries.
    #[default]
    Delayed,
    Immediate,
}
