//! One direction between two servers.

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

    /// Returns the way back.
    #[cfg(test)]
    pub(crate) fn reversed(self) -> Self {
        Self { from: self.to, to: self.from }
    }
}
