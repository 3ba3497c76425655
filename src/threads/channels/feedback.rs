//! The channel from the input thread to the output thread.

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::id::Pid;
use crate::link::PeerStatus;

/// How many `PeerFeedback` messages the channel to the output thread holds for each peer.
const CAPACITY_PER_PEER: usize = 16;
/// The channel is sized for at least this many peers, since peers may be added later.
const MIN_PEERS: usize = 8;

/// What the input thread tells the output thread about one peer, such as whether the peer is up and
/// what it has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerFeedback {
    pub(crate) peer: Pid,
    pub(crate) status: PeerStatus,
}

/// Creates the channel for this number of peers.
pub(crate) fn channel(peers: usize) -> (Sender<PeerFeedback>, Receiver<PeerFeedback>) {
    bounded(CAPACITY_PER_PEER * peers.max(MIN_PEERS))
}
