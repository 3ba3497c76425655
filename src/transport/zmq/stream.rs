//! Carries [TLS](crate::transport::tls) over STREAM sockets.
//!
//! Each message of such a socket has two parts: the id of a connection, and plain TCP bytes. A received
//! message without bytes reports a new or a lost connection. Sending one closes the connection.

mod connection;
mod inlet;
mod messages;

pub(super) use connection::TlsConnection;
pub(super) use inlet::TlsInlet;
