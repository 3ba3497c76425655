//! The sizes and times that bound a link.

use std::time::Duration;

/// How many bytes of the window each frame is charged in addition to its payload. Without this
/// charge, the window would not limit the number of tiny frames.
pub(crate) const FRAME_OVERHEAD: usize = 128;

/// The size in bytes above which payloads are sent one at a time (see [`Limits::large_message`]).
/// The value is part of the protocol, because sender and receiver must agree on it.
pub(crate) const LARGE_MESSAGE: usize = 8 << 20;

/// The value of [`Limits::min_window`], unless the window is smaller.
pub(crate) const MIN_WINDOW: usize = 1 << 20;

/// What an outbox does when the [window](crate::Builder::window) of a peer is full because that
/// peer is away. See [`Builder::on_outage`](crate::Builder::on_outage).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum OnOutage {
    /// Further messages for the peer return as [`Returned`](crate::Event::Returned), so
    /// a dead peer does not stop the messages to the others.
    #[default]
    Return,
    /// The outbox blocks until the peer is back, so an outage of any length leaves no gap.
    Wait,
}

/// The limits of a link. Both halves use the same ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Limits {
    /// How many unacknowledged bytes a stream may hold.
    pub(crate) window: usize,
    /// The minimum number of unacknowledged bytes that a stream to a live peer may hold before the
    /// application has to wait. That limit normally follows the congestion window, and this value
    /// keeps it from becoming too small.
    pub(crate) min_window: usize,
    pub(crate) on_outage: OnOutage,
    pub(crate) frames: FrameSizes,
    /// The largest message, in bytes.
    pub(crate) max_message: u32,
    /// Payloads above this size, in bytes, are sent one at a time, even on different streams, so
    /// that the peer never needs to hold two. Both servers must use the same value.
    pub(crate) large_message: usize,
    /// How long a link may be quiet before a heartbeat is sent.
    pub(crate) heartbeat: Duration,
    /// How long a peer may be silent before it counts as down.
    pub(crate) peer_timeout: Duration,
    /// How long a peer may refuse connections, after it closed one, before it counts as down.
    pub(crate) reconnect_grace: Duration,
}

impl Limits {
    /// How many bytes of frames a transport may hold for one peer: one window of new frames and one
    /// of resent frames.
    pub(crate) fn max_held(&self) -> usize {
        self.window.saturating_mul(2).saturating_add(self.frames.max)
    }
}

/// The bounds, in bytes, within which congestion control chooses the maximum size of a frame's
/// payload. It chooses `min` on the slowest links, and `max` on the fastest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct FrameSizes {
    pub(crate) min: usize,
    pub(crate) max: usize,
}

impl FrameSizes {
    /// A slow modem sends a frame of `min` bytes in a few seconds, and a fast network sends a frame
    /// of `max` bytes in a few milliseconds.
    pub(crate) const DEFAULT: Self = Self { min: 16 << 10, max: 1 << 20 };
}
