//! The log of a server, as events of the crate `tracing`. Without the feature `tracing`, all
//! functions do nothing.
//!
//! Each function logs one event. No other module uses the crate. Changes are logged, single
//! messages are not.
//!
//! | target | events |
//! |---|---|
//! | `raft_cluster::server` | the server starts, is reconfigured, was paused, shuts down, ends |
//! | `raft_cluster::peer` | a peer comes up, goes down, leaves, restarts, blocks an outbox |
//! | `raft_cluster::connection` | connections are made or fail, messages are resent |
//! | `raft_cluster::refusal` | a frame or a connection was rejected |

// Without the feature, the functions ignore their arguments.
#![cfg_attr(not(feature = "tracing"), allow(dead_code, unused_variables))]

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

#[cfg(feature = "tracing")]
use tracing::{debug, error, info, warn};

use crate::event::{Event, Rejection};
use crate::id::{Pid, Session};
use crate::report::Ending;
use crate::stats::ConnectionFailure;

#[cfg(not(feature = "tracing"))]
mod disabled {
    macro_rules! nothing {
        ($($said:tt)*) => {{}};
    }
    pub(super) use {nothing as debug, nothing as error, nothing as info, nothing as warn};
}
#[cfg(not(feature = "tracing"))]
use disabled::{debug, error, info, warn};

#[cfg(feature = "tracing")]
mod target {
    pub(super) const SERVER: &str = "raft_cluster::server";
    pub(super) const PEER: &str = "raft_cluster::peer";
    pub(super) const CONNECTION: &str = "raft_cluster::connection";
    pub(super) const REFUSAL: &str = "raft_cluster::refusal";
}

/// The span of a server, and the subscriber of the thread that started it.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    #[cfg(feature = "tracing")]
    span: tracing::Span,
    #[cfg(feature = "tracing")]
    subscriber: tracing::Dispatch,
}

#[cfg(feature = "tracing")]
impl Scope {
    /// Creates the span of a server. Its level is `error`, so it is enabled whenever any event is.
    pub(crate) fn of_server(pid: Pid, session: Session) -> Self {
        let span = tracing::error_span!(
            target: target::SERVER, "server", pid = pid.as_u32(), session = %session);
        Self { span, ..Self::current() }
    }

    /// Returns the span and the subscriber of the current thread.
    pub(crate) fn current() -> Self {
        let subscriber = tracing::dispatcher::get_default(Clone::clone);
        Self { span: tracing::Span::current(), subscriber }
    }

    /// Calls a function within the span.
    ///
    /// If this thread has no subscriber, it uses the one of the thread that started the server. So
    /// a test can have a subscriber for its own servers only.
    pub(crate) fn within<R>(&self, act: impl FnOnce() -> R) -> R {
        use tracing::subscriber::NoSubscriber;
        let act = || self.span.in_scope(act);
        if tracing::dispatcher::get_default(tracing::Dispatch::is::<NoSubscriber>)
            && !self.subscriber.is::<NoSubscriber>()
        {
            return tracing::dispatcher::with_default(&self.subscriber, act);
        }
        act()
    }
}

#[cfg(not(feature = "tracing"))]
impl Scope {
    pub(crate) fn of_server(_: Pid, _: Session) -> Self {
        Self {}
    }

    pub(crate) fn current() -> Self {
        Self {}
    }

    pub(crate) fn within<R>(&self, act: impl FnOnce() -> R) -> R {
        act()
    }
}

/// The options of a server, for the log.
#[derive(Debug)]
pub(crate) struct Start<'a> {
    pub(crate) url: &'a str,
    pub(crate) peers: usize,
    pub(crate) has_keys: bool,
    /// In bytes, per stream.
    pub(crate) window: usize,
    pub(crate) heartbeat: Duration,
    pub(crate) peer_timeout: Duration,
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) libzmq: String,
}

/// Logs that the server starts.
pub(crate) fn started(start: &Start<'_>) {
    info!(
        target: target::SERVER,
        url = start.url,
        peers = start.peers,
        keys = start.has_keys,
        window = start.window,
        heartbeat = ?start.heartbeat,
        peer_timeout = ?start.peer_timeout,
        idle_timeout = ?start.idle_timeout,
        libzmq = %start.libzmq,
        "the server starts"
    );
}

/// Logs that both threads use another configuration.
pub(crate) fn reconfigured(changes: &dyn fmt::Display) {
    info!(target: target::SERVER, changes = %changes, "the server is reconfigured");
}

/// Logs that the process did not run for this time.
pub(crate) fn paused(pause: Duration) {
    warn!(target: target::SERVER, ?pause, "the process was paused");
}

/// Logs that the process can open no more files or sockets.
pub(crate) fn no_descriptors() {
    warn!(target: target::SERVER, "no file descriptors are left: new connections are closed");
}

/// Logs that the messages in the outboxes take much memory.
pub(crate) fn backlog(bytes: usize) {
    warn!(target: target::SERVER, bytes, "the outboxes hold much memory");
}

/// Logs that the application has dropped all outboxes.
pub(crate) fn leaving() {
    info!(target: target::SERVER, "all outboxes were dropped");
}

/// Logs that the application shuts the server down.
pub(crate) fn stopping() {
    info!(target: target::SERVER, "the server shuts down");
}

/// Logs that the server stops waiting for acknowledgements.
pub(crate) fn settled() {
    debug!(target: target::SERVER, "all messages are acknowledged, or the linger time is over");
}

/// Logs that the inbox has ended.
pub(crate) fn inbox_ended(cause: Ending) {
    info!(target: target::SERVER, %cause, "the inbox has ended");
}

/// Logs that the server has ended.
pub(crate) fn ended(ended: &io::Result<Ending>) {
    match ended {
        Ok(ending) => info!(target: target::SERVER, cause = %ending, "the server has ended"),
        Err(failure) => error!(target: target::SERVER, cause = %failure, "the server has failed"),
    }
}

/// Logs that a peer went down.
pub(crate) fn down(peer: Pid, session: Option<Session>, cause: &dyn fmt::Display) {
    #[cfg(feature = "tracing")]
    let (peer, session) = (peer.as_u32(), session.map(tracing::field::display));
    warn!(target: target::PEER, peer, session, %cause, "the peer is down");
}

/// Logs any other change of a peer.
pub(crate) fn peer(event: &Event, session: Option<Session>) {
    #[cfg(feature = "tracing")]
    let session = session.map(tracing::field::display);
    #[cfg(feature = "tracing")]
    match event {
        Event::Up(peer) => {
            info!(target: target::PEER, peer = peer.as_u32(), session, "the peer is up");
        }
        Event::Restarted(peer) => {
            info!(target: target::PEER, peer = peer.as_u32(), session, "the peer has restarted");
        }
        Event::Left(peer) => {
            info!(target: target::PEER, peer = peer.as_u32(), session, "the peer has left");
        }
        Event::Absent(peer) => {
            warn!(target: target::PEER, peer = peer.as_u32(), "the peer has not been heard yet");
        }
        Event::OneWay(peer) => warn!(
            target: target::PEER, peer = peer.as_u32(), session,
            "the peer is heard, but does not hear this server"
        ),
        _ => {}
    }
}

/// Logs that a peer blocks an outbox.
pub(crate) fn stalled(peer: Pid, session: Option<Session>) {
    #[cfg(feature = "tracing")]
    let session = session.map(tracing::field::display);
    warn!(target: target::PEER, peer = peer.as_u32(), session, "the peer blocks an outbox");
}

/// Logs that a peer no longer blocks an outbox, and the total time for which it did.
pub(crate) fn flowing(peer: Pid, session: Option<Session>, blocked: Duration) {
    #[cfg(feature = "tracing")]
    let session = session.map(tracing::field::display);
    info!(
        target: target::PEER, peer = peer.as_u32(), session, ?blocked,
        "the peer no longer blocks an outbox"
    );
}

/// Logs that a peer dropped messages to this server.
pub(crate) fn missed(peer: Pid, messages: u64) {
    warn!(
        target: target::PEER, peer = peer.as_u32(), messages,
        "the peer dropped messages to this server"
    );
}

/// Logs that there is a new connection to a peer.
pub(crate) fn connected(peer: Pid) {
    debug!(target: target::CONNECTION, peer = peer.as_u32(), "connected");
}

/// Logs that there is no connection to a peer, for a new reason.
pub(crate) fn not_connected(peer: Pid, cause: ConnectionFailure) {
    info!(target: target::CONNECTION, peer = peer.as_u32(), %cause, "cannot connect to the peer");
}

/// Logs why an attempt to connect to an address of a peer has failed.
pub(crate) fn attempt_failed(peer: Pid, url: &str, error: &io::Error) {
    let peer = peer.as_u32();
    debug!(target: target::CONNECTION, peer, url, cause = %error, "an attempt to connect failed");
}

/// Logs how many messages were resent at once.
pub(crate) fn resent(peer: Pid, messages: u64) {
    debug!(target: target::CONNECTION, peer = peer.as_u32(), messages, "messages are resent");
}

/// Logs rejected frames or connections. `count` is their number since the last such event.
pub(crate) fn rejected(reason: Rejection, address: Option<IpAddr>, count: u64) {
    #[cfg(feature = "tracing")]
    let address = address.map(tracing::field::display);
    warn!(target: target::REFUSAL, cause = %reason, address, count, "rejected");
}
