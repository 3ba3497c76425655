//! When the kernel gives up a silent TCP connection. After a partition, the far side does not close it.

/// The silence after which the kernel probes a connection, in seconds.
pub(crate) const IDLE_SECONDS: u8 = 30;

/// The time between two probes, in seconds.
pub(crate) const INTERVAL_SECONDS: u8 = 10;

/// How many unanswered probes end the connection.
pub(crate) const PROBES: u8 = 3;
