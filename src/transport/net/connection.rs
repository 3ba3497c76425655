//! An outgoing connection, and how a transport opens it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockAddr, Socket};

use crate::endpoint::Endpoint;
use crate::key::Keyring;
use crate::link::frame::Frame;
use crate::stats::ConnectionFailure;
use crate::time::Time;

/// Looks up one peer, and performs the transport's handshake on new connections to it. The methods
/// run on the background thread of a connection attempt, so they may block.
pub(crate) trait ConnectionOpener: Send + Sync {
    /// Looks up the addresses of the peer's url, and blocks until DNS answers.
    fn resolve(&self, url: &Endpoint) -> io::Result<Vec<CandidateAddress>>;

    /// Completes a handshake within `timeout`. The caller passes a `socket` that is in blocking
    /// mode and already connected to `candidate`.
    fn open(
        &self,
        socket: Socket,
        candidate: &CandidateAddress,
        keys: Option<&Arc<Keyring>>,
        timeout: Duration,
    ) -> Result<Box<dyn Connection>, OpenError>;
}

/// An outgoing connection whose handshake succeeded. Once the connection is lost, the caller must
/// not call `poll` or `send` again.
pub(crate) trait Connection: Send {
    /// Does any pending work, such as writing buffered frames. Returns whether the connection is
    /// still open.
    fn poll(&mut self, now: Time) -> bool;

    /// Returns the time at which the caller must call [`poll`](Self::poll) again. If the connection
    /// needs to be polled earlier, the transport wakes the output thread.
    fn poll_timeout(&self) -> Option<Time> {
        None
    }

    /// Returns whether `keys` still contains the TLS keys with which both ends authenticated this
    /// connection.
    fn matches(&self, keys: &Keyring) -> bool;

    /// Sends a frame, or silently drops it if too much data is already queued. An error means that
    /// the connection is lost.
    fn send(&mut self, frame: Frame) -> io::Result<()>;

    /// Closes the connection. Frames that are already queued may still be sent for up to `linger`.
    fn close(self: Box<Self>, linger: Duration);
}

/// One of the addresses at which the peer may be listening.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CandidateAddress {
    pub(crate) address: SockAddr,
    /// `address` as a url, such as `tcp://10.0.0.1:4001`. It contains no host name.
    pub(crate) url: Endpoint,
    /// Whether the peer's host name resolves to other addresses too. If so, finding a different
    /// server at `address` need not be a configuration mistake. The transport then disconnects
    /// quietly, so that the other server does not report a rejection.
    pub(crate) has_alternatives: bool,
}

/// Why connecting to one of a peer's addresses failed.
#[derive(Debug)]
pub(crate) struct OpenError {
    pub(crate) cause: ConnectionFailure,
    pub(crate) source: io::Error,
}

impl From<io::Error> for OpenError {
    fn from(source: io::Error) -> Self {
        use io::ErrorKind as Kind;
        let cause = match source.kind() {
            // `NotFound` means that there is no socket file at the path of an `ipc://` url, so no
            // server listens there.
            Kind::ConnectionRefused | Kind::NotFound => ConnectionFailure::Refused,
            // A blocking socket reports its timeout as `WouldBlock`.
            Kind::TimedOut | Kind::WouldBlock => ConnectionFailure::Unanswered,
            Kind::UnexpectedEof | Kind::InvalidData | Kind::ConnectionReset | Kind::BrokenPipe => {
                ConnectionFailure::Handshake
            }
            _ => ConnectionFailure::Unreachable { errno: source.raw_os_error() },
        };
        Self { cause, source }
    }
}
