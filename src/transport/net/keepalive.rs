//! The TCP keepalive settings, which determine when the kernel closes a silent connection. Without
//! keepalive, a connection that the other side abandoned during a network partition could stay open
//! here forever.

/// How long a connection must be idle before the kernel sends the first keepalive, in seconds.
pub(crate) const IDLE_SECONDS: u8 = 30;

/// The time between two keepalives, in seconds.
pub(crate) const INTERVAL_SECONDS: u8 = 10;

/// The number of unanswered keepalives after which the kernel closes the connection.
pub(crate) const COUNT: u8 = 3;
