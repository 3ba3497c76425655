//! The channel from the input thread to the output thread.

use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::id::Pid;
use crate::link::PeerStatus;

/// How many messages the channel holds for each peer.
const CAPACITY_PER_PEER: usize = 16;
/// The channel is sized for at least this many peers, since peers may be added later.
const MIN_PEERS: usize = 8;

/// The status of one peer, which the input thread sends to the output thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Feedback {
    pub(crate) peer: Pid,
    pub(crate) status: PeerStatus,
}

/// A report that a peer refuses connections, which the output thread sends to the input thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) peer: Pid,
    /// How long ago the peer's side closed the last connection.
    pub(crate) refuses_for: Duration,
}

/// How many `Refusal` reports may be queued for the input thread. Further reports are dropped. This
/// is harmless, because the next failed connection attempt produces a new report.
pub(crate) const REFUSALS: usize = 64;

/// Creates the channel for this number of peers.
pub(crate) fn channel(peers: usize) -> (Sender<Feedback>, Receiver<Feedback>) {
    bounded(CAPACITY_PER_PEER * peers.max(MIN_PEERS))
}
