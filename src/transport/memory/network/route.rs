//! Identifies the simulated network link from one server to another.

use crate::id::Pid;
use crate::link::frame::FrameHeader;

/// The sender and the receiver of frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NetworkRoute {
    pub(crate) from: Pid,
    pub(crate) to: Pid,
}

impl NetworkRoute {
    pub(crate) fn of(header: &FrameHeader) -> Self {
        Self { from: header.from, to: header.to }
    }

    /// Returns the route in the opposite direction.
    #[cfg(test)]
    pub(crate) fn reversed(self) -> Self {
        Self { from: self.to, to: self.from }
    }
}
