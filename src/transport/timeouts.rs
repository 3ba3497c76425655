//! How long the two ends of a new connection wait for each other.

use std::time::Duration;

/// How long a server waits for the handshake of an accepted connection.
///
/// The other end gives up first. Otherwise it would see a closed connection, and mistake a slow
/// peer for a dead one.
pub(crate) const ACCEPT_TIMEOUT: Duration = Duration::from_secs(10);

/// The time limits of an attempt to connect, for each address of the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timeouts {
    /// Limits the handshake of TCP, which takes one round trip.
    pub(crate) connect: Duration,
    /// Limits the rest, which takes two round trips with TLS, and three to four with libzmq.
    pub(crate) handshake: Duration,
}

impl Timeouts {
    /// The limits of a first attempt. They are kept short so that a dead address hardly delays the
    /// next one.
    pub(crate) const SHORTEST: Self = Self::seconds(1, 4);

    /// The limits grow no further, because the kernel repeats an unanswered SYN ever more rarely. A longer
    /// attempt would be slow to notice the end of a partition.
    const LONGEST: Self = Self::seconds(4, 8);

    const fn seconds(connect: u64, handshake: u64) -> Self {
        Self { connect: Duration::from_secs(connect), handshake: Duration::from_secs(handshake) }
    }

    /// Returns the limits for the attempt after an unanswered one, since the network may just be slow.
    pub(crate) fn doubled(self) -> Self {
        Self {
            connect: Self::LONGEST.connect.min(self.connect * 2),
            handshake: Self::LONGEST.handshake.min(self.handshake * 2),
        }
    }
}

const _: () = assert!(Timeouts::LONGEST.handshake.as_millis() < ACCEPT_TIMEOUT.as_millis());
