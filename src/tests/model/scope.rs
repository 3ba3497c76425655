//! The scope of a search: its two servers, its bounds and its times.

use std::ops::{Index, IndexMut};
use std::time::Duration;

use crate::id::Pid;
use crate::link::LinkLimits;
use crate::time::Time;

pub(super) const NOW: Time = Time::after_start(Duration::from_secs(100));
pub(super) const HEARTBEAT: Duration = LinkLimits::TEST.heartbeat;
pub(super) const PEER_TIMEOUT: Duration = LinkLimits::TEST.peer_timeout;

/// The time after which a server replaces a connection on which the peer has confirmed nothing.
pub(super) const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The bounds of a search, and the faults that it explores.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    /// How many envelopes each process of the sender accepts.
    pub(super) envelopes: u64,
    /// How many frames the network holds in each direction. The first number is for the sender's
    /// frames, and the second for the receiver's.
    pub(super) frames: [usize; 2],
    /// The highest retransmission epoch.
    pub(super) epochs: u32,
    /// The largest frame, in bytes.
    pub(super) max_frame: usize,
    /// The capacity of the feedback channel, which carries each `PeerStatus` to the output thread.
    pub(super) feedback: usize,
    pub(super) linger: Duration,
    /// Whether the receiver's application reads each envelope as soon as it enters the inbox.
    /// Otherwise reading is a step of its own, which can happen at any later time.
    pub(super) reads_at_once: bool,
    /// The server whose link may leap (skip sequence numbers) once, if any. A leap requires a frame
    /// with a newer timestamp from the other server, so `Action::Tick` triggers it by advancing the
    /// other server's clock.
    pub(super) leaps: Option<Side>,
    pub(super) faults: Faults,
}

/// The faults and changes that happen to the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Faults {
    /// Each server restarts at most once.
    Restarts,
    /// Each server suffers at most one fault: it hears nothing for the peer timeout, or its
    /// connection is replaced.
    Partitions,
    /// The sender ends in any way. The receiver restarts at most once.
    Leaving,
    /// The sender restarts at most once. At most one frame reaches the receiver later than the peer
    /// timeout.
    LateFrame,
    /// At most once, the receiver removes the sender from its configuration, and adds it again
    /// before the sender can notice. The removal discards the payloads that wait for the receiver's
    /// inbox.
    Removal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Side {
    Sender,
    Receiver,
}

impl Side {
    pub(super) const BOTH: [Self; 2] = [Self::Sender, Self::Receiver];

    pub(super) fn other(self) -> Self {
        match self {
            Self::Sender => Self::Receiver,
            Self::Receiver => Self::Sender,
        }
    }

    pub(super) fn pid(self) -> Pid {
        Pid::new(self as u32 + 1)
    }
}

impl<T> Index<Side> for [T] {
    type Output = T;

    fn index(&self, side: Side) -> &T {
        &self[side as usize]
    }
}

impl<T> IndexMut<Side> for [T] {
    fn index_mut(&mut self, side: Side) -> &mut T {
        &mut self[side as usize]
    }
}
