//! The report from the receiving half of a link to the sending half.

use std::time::Duration;

use crate::id::IncarnationNumber;
use crate::link::frame::{Acknowledgement, Phase};

/// A report about one peer, which the input thread sends to the output thread. The sending half of
/// the link relies on it, because only the input thread sees the peer's frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PeerStatus {
    /// The peer's current process, if the peer was ever heard.
    pub(crate) incarnation: Option<IncarnationNumber>,
    pub(crate) presence: Presence,
    /// Whether the peer came up since the previous status. Comparing `presence` with its previous
    /// value would not always show this, because a peer can leave and come back between two
    /// statuses.
    pub(crate) came_up: bool,
    /// Whether the peer has restarted or started late, and has not heard this server yet.
    pub(crate) is_unreached_since_start: bool,
    /// Whether the peer is up, but has not heard this server for the peer timeout.
    pub(crate) is_one_way: bool,
    /// The time at which the last frame from the peer arrived.
    pub(crate) heard_at: Duration,
    /// The latest time at which the peer is known to have received a frame from this server. A peer
    /// that has just come up is assumed to do so.
    pub(crate) confirmed_at: Duration,
    /// The last acknowledgement from the peer.
    pub(crate) received_ack: Acknowledgement,
    /// The acknowledgement to send to the peer. Its field `silence` is left unset, because the
    /// sending half computes it at the moment it sends a frame.
    pub(crate) ack_to_send: Acknowledgement,
    pub(crate) ack_timing: AckTiming,
    /// The largest message that the peer accepts, in bytes.
    pub(crate) max_message: u32,
    /// The peer's heartbeat interval.
    pub(crate) heartbeat: Duration,
    pub(crate) phase: Phase,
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
            is_unreached_since_start: false,
            is_one_way: false,
            heard_at: now,
            confirmed_at: now,
            received_ack: Acknowledgement::NONE,
            ack_to_send: Acknowledgement::NONE,
            ack_timing: AckTiming::Immediate,
            max_message: u32::MAX,
            heartbeat: Duration::MAX,
            phase: Phase::Running,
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
    /// The peer has said goodbye, but its frames are still arriving.
    Left,
    /// The peer has said goodbye and then fallen silent. The application gets no event for the
    /// change from `Left` to `Gone`.
    Gone,
}

impl Presence {
    /// Returns whether frames from the peer are currently arriving. While they are not, this server
    /// sends the peer only heartbeats.
    pub(crate) fn is_heard(self) -> bool {
        matches!(self, Self::Up | Self::Left)
    }

    pub(crate) fn has_left(self) -> bool {
        matches!(self, Self::Left | Self::Gone)
    }
}

/// When to send an acknowledgement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum AckTiming {
    /// The acknowledgement waits for the next frame that is sent anyway.
    #[default]
    Delayed,
    /// The acknowledgement is due. If payloads have been leaving lately, it waits briefly for the
    /// next one, and otherwise a heartbeat carries it.
    Soon,
    /// The peer waits for the acknowledgement.
    Immediate,
}
