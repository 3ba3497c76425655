//! The options of TCP sockets.
//!
//! Keepalive lets the kernel close a connection that the other side has abandoned during a network
//! partition. A server never writes to an accepted connection after the handshake, so without
//! keepalive it would not notice that the other side is gone.

use std::io;
use std::time::Duration;

use rustix::net::sockopt;
use socket2::Socket;

/// How long a connection must be idle before the kernel sends the first keepalive.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);

/// The time between two keepalives.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// The number of unanswered keepalives after which the kernel closes the connection.
const KEEPALIVE_COUNT: u32 = 3;

/// Disables Nagle's algorithm and enables keepalive. Accepted sockets inherit these options from
/// their listener.
pub(crate) fn set(socket: &Socket) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    socket.set_keepalive(true)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(socket, KEEPALIVE_COUNT)?;
    Ok(())
}
