//! How long the two ends of a new connection wait for each other.

use std::time::Duration;

/// How long a server waits for the handshake of an accepted connection.
///
/// This is longer than the handshake timeout of the connecting side, so the connecting side always
/// gives up first. If the accepting side gave up first, the connecting side would see a closed
/// connection, which is a sign of a crash, and would mistake a slow peer for a dead one.
pub(crate) const ACCEPT_TIMEOUT: Duration = Duration::from_secs(10);

/// The time limits of a connection attempt. If the peer has several addresses, the limits apply to
/// each address separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectTimeouts {
    /// The time limit for the TCP handshake, which takes one round trip.
    pub(crate) connect: Duration,
    /// The time limit for the transport's own handshake, which follows the TCP handshake. It takes
    /// two round trips with TLS, and three to four with libzmq.
    pub(crate) handshake: Duration,
}

impl ConnectTimeouts {
    /// The time limits of the first attempt to connect. They are short, so that the attempt quickly
    /// moves on to the peer's next address if one address does not answer.
    pub(crate) const SHORTEST: Self = Self::seconds(1, 4);

    /// The longest time limits that a connection attempt can have. The kernel retransmits an
    /// unanswered SYN at growing intervals, so a longer attempt would spend most of its time idle,
    /// and would be slow to notice that a partition has healed.
    const LONGEST: Self = Self::seconds(4, 8);

    const fn seconds(connect: u64, handshake: u64) -> Self {
        Self { connect: Duration::from_secs(connect), handshake: Duration::from_secs(handshake) }
    }

    /// Returns the limits to use after an attempt has failed. They are doubled, up to `LONGEST`,
    /// because the network may just be slow.
    pub(crate) fn doubled(self) -> Self {
        Self {
            connect: Self::LONGEST.connect.min(self.connect * 2),
            handshake: Self::LONGEST.handshake.min(self.handshake * 2),
        }
    }
}

const _: () = assert!(ConnectTimeouts::LONGEST.handshake.as_millis() < ACCEPT_TIMEOUT.as_millis());
