//! Identifies the simulated network link from one server to another.

use crate::id::Pid;
use crate::link::frame::Header;

/// The sender and the receiver of frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    pub(crate) from: Pid,
    pub(crate) to: Pid,
}

impl Route {
    pub(crate) fn of(header: &Header) -> Self {
        Self { from: header.from, to: header.to }
    }

    /// Returns the route in the opposite direction.
    #[cfg(test)]
    pub(crate) fn reversed(self) -> Self {
        Self { from: self.to, to: self.from }
    }
}
