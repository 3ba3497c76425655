//! The two servers of a link.

use crate::id::{IncarnationNumber, Pid};
use crate::link::frame::ClusterId;

/// The two servers of a link, as this server sees them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct LinkEnds {
    pub(crate) cluster: ClusterId,
    /// This server.
    pub(crate) own: Pid,
    pub(crate) peer: Pid,
    /// The incarnation number of this server's process.
    pub(crate) incarnation: IncarnationNumber,
}
