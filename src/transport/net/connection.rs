//! An outgoing connection, and how a transport opens it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockAddr, Socket};

use crate::key::Keyring;
use crate::link::frame::Frame;
use crate::stats::ConnectionFailure;

/// Opens the connections to one peer. Its methods run on the thread of an attempt, so they may block.
pub(crate) trait Opener: Send + Sync {
    /// Notes all addresses that the url of the peer currently resolves to.
    fn handle_resolved(&self, _candidates: &[Candidate]) {}

    /// Completes a handshake within `timeout`. `socket` is blocking, and connected to `candidate`.
    fn open(
        &self,
        socket: Socket,
        candidate: &Candidate,
        keys: Option<&Arc<Keyring>>,
        timeout: Duration,
    ) -> Result<Box<dyn Connection>, OpenError>;
}

/// A connection whose handshake succeeded.
pub(crate) trait Connection: Send {
    /// Does the work that is due. Returns whether the connection still exists.
    fn poll(&mut self, now: Duration) -> bool;

    /// Returns when to [poll](Self::poll) again. Other changes wake the output thread.
    fn poll_timeout(&self) -> Option<Duration>;

    /// Returns whether both ends of the connection use keys of this keyring.
    fn matches(&self, keys: &Keyring) -> bool;

    /// Sends a frame, or drops it if too much is waiting. An error means that the connection is lost.
    fn send(&mut self, frame: Frame) -> io::Result<()>;

    /// Closes the connection. Waiting frames may still be sent for up to `linger`.
    fn close(self: Box<Self>, linger: Duration);
}

/// Where the peer may be.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Candidate {
    pub(crate) address: SockAddr,
    /// The same address as a url.
    pub(crate) url: String,
}

/// Why no connection was made to one address.
#[derive(Debug)]
pub(crate) struct OpenError {
    pub(crate) cause: ConnectionFailure,
    pub(crate) source: io::Error,
}

impl From<io::Error> for OpenError {
    fn from(source: io::Error) -> Self {
        use io::ErrorKind as Kind;
        let cause = match source.kind() {
            // There is no file at the path of an `ipc://` url.
            Kind::ConnectionRefused | Kind::NotFound => ConnectionFailure::Refused,
            // A blocking socket reports its timeout as `WouldBlock`.
            Kind::TimedOut | Kind::WouldBlock => ConnectionFailure::Unanswered,
            Kind::UnexpectedEof | Kind::InvalidData | Kind::ConnectionReset | Kind::BrokenPipe => {
                ConnectionFailure::Handshake
            }
            _ => ConnectionFailure::Unreachable,
        };
        Self { cause, source }
    }
}
