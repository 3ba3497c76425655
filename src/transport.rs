//! The interface between the threads and the network.
//!
//! The two threads of a server do not use sockets directly. The output thread sends through an
//! [`Outlet`] to each peer. The input thread receives through one [`Inlet`]. The output thread
//! wakes the input thread through a [`Waker`].
//!
//! Between machines, `zmq` carries the frames of a cluster without keys, and `sockets` those of a
//! cluster with keys. [`memory`] carries frames between servers of one process, and simulates the
//! faults of a network.
//!
//! A transport may lose, duplicate and reorder frames, and the link corrects that. Only
//! [`Inlet::wait`] may block.

mod allocator;
mod connector;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod memory;
mod net;
#[cfg(feature = "tls")]
pub(crate) mod sockets;
mod timeouts;
#[cfg(feature = "tls")]
pub(crate) mod tls;
#[cfg(feature = "zmq")]
pub(crate) mod zmq;

pub(crate) use allocator::keep_freed_memory;
pub(crate) use connector::Connector;
pub(crate) use timeouts::{ACCEPT_TIMEOUT, Timeouts};

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Receiver;

use crate::event::Rejection;
use crate::id::Pid;
use crate::key::Keyring;
use crate::link::frame::Frame;
use crate::link::wire::DecodeError;
use crate::stats::ConnectionFailure;

/// The transport of a server that listens on its url.
pub(crate) struct Binding {
    pub(crate) dialer: Box<dyn Dialer>,
    pub(crate) inlet: Box<dyn Inlet>,
    /// Wakes the inlet.
    pub(crate) waker: Box<dyn Waker>,
    /// Receives a signal when a connection to a peer changes.
    pub(crate) notified: Receiver<()>,
}

/// Opens connections to peers, when the server starts and when its configuration changes.
pub(crate) trait Dialer: Send + Sync {
    /// Returns an outlet to a peer at this url. It does not connect yet.
    fn outlet(&self, peer: Pid, url: &str, keys: Option<&Arc<Keyring>>) -> Box<dyn Outlet>;
}

/// Connects to one peer, and sends frames to it. The [`Connector`] decides when to connect.
pub(crate) trait Outlet: Send {
    /// Closes the connection, if there is one, and starts to make another. [`poll`](Self::poll)
    /// returns the result.
    fn connect(&mut self, timeouts: Timeouts);

    /// Returns the next change of the connection.
    fn poll(&mut self, now: Duration) -> Option<ConnectionEvent>;

    /// Returns when to [poll](Self::poll) again. Other changes wake the output thread.
    fn poll_timeout(&self) -> Option<Duration> {
        None
    }

    /// Sends a frame, which may get lost. Fails if the connection is lost.
    fn send(&mut self, frame: Frame) -> io::Result<()>;

    /// Notes that the last connection did not lead to the peer. If the peer has several addresses,
    /// the next attempt begins with another one.
    fn skip_address(&mut self) {}

    /// Sets the keys of the cluster. Returns whether a new connection is necessary.
    fn handle_keys(&mut self, _keys: &Arc<Keyring>) -> bool {
        false
    }

    /// Returns how long the system may take to repair a connection on which frames get lost.
    fn repair_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Closes the connection. Frames that were already accepted may still be sent for up to
    /// `linger`.
    fn close(self: Box<Self>, linger: Duration);
}

/// A change of the connection to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionEvent {
    Made,
    /// The other side or the operating system closed the connection.
    Lost,
    /// There is no connection, or it does not lead to the peer.
    Failed(ConnectionFailure),
}

/// Receives the frames of all peers. After an error, the inlet can receive nothing more.
pub(crate) trait Inlet: Send {
    /// Returns the next frame, or `None` if none is waiting.
    fn receive(&mut self) -> io::Result<Option<Received>>;

    /// Returns the address from which the last frame came, if it is known.
    fn last_address(&mut self) -> Option<IpAddr> {
        None
    }

    /// Returns the next connection that the inlet rejected.
    fn poll_rejection(&mut self) -> Option<Rejected> {
        None
    }

    /// Blocks until a frame or a new connection arrives, the [`Waker`] wakes the thread, or `timeout` is over. Call it
    /// only after [`receive`](Self::receive) and [`poll_rejection`](Self::poll_rejection) have returned `None`.
    fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()>;

    /// Sets the keys of the cluster. From now on, the inlet returns no frame that was sent with
    /// another key.
    fn handle_keys(&mut self, _keys: &Arc<Keyring>) {}

    /// Call this instead of [`wait`](Self::wait) after a turn if the thread does not wait. Otherwise
    /// the inlet misses the events of its sockets.
    fn rearm(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Ends the [wait](Inlet::wait) of an inlet from another thread.
pub(crate) trait Waker: Send {
    /// Ends the current wait, or else the next one.
    fn wake(&self);
}

/// A received frame, or why it could not be decoded.
#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) frame: Result<Frame, DecodeError>,
    /// The peer whose key authenticated the connection. `None` if the cluster has no keys.
    pub(crate) authenticated: Option<Pid>,
}

/// A connection that the inlet closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rejected {
    pub(crate) reason: Rejection,
    pub(crate) address: Option<IpAddr>,
}
