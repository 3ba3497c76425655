//! The transport over libzmq. No other module uses the crate `zmq`.
//!
//! A server has one inlet, which is bound to its url, and one [`ZmqOutlet`] for each peer. Each
//! connection carries frames in one direction only. Without keys, both ends are DEALER sockets. With
//! keys, they are STREAM sockets that carry TLS: the inlet is the server, and the outlets are clients.

mod allocator;
mod attempt;
mod connection;
#[cfg_attr(not(target_os = "linux"), path = "zmq/descriptors/elsewhere.rs")]
mod descriptors;
mod held;
mod inlet;
mod listener;
mod monitor;
mod outlet;
mod path_lock;
mod readiness;
mod shared;
#[cfg(feature = "tls")]
mod stream;
mod version;
mod waker;

pub(crate) use attempt::Attempt;
pub(crate) use outlet::ZmqOutlet;
pub use version::{Libzmq, libzmq};

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use self::inlet::ZmqInlet;
use self::waker::ZmqWaker;
use crate::key::Keyring;
use crate::transport::Inlet;

/// The longest time for the handshake of a connection, in milliseconds.
const HANDSHAKE_MS: i32 = 5_000;

/// The silence after which the kernel probes a connection, in seconds. After a partition, the far
/// side does not close it.
const KEEPALIVE_IDLE_S: i32 = 30;
/// The time between two probes, in seconds.
const KEEPALIVE_INTERVAL_S: i32 = 10;
/// How many unanswered probes end the connection.
const KEEPALIVE_PROBES: i32 = 3;

/// How many peers share one context of libzmq. A context has room for 1,023 sockets, and the crate
/// `zmq` cannot change that. Each peer needs one socket, and a few more while its connection is
/// replaced.
const PEERS_PER_CONTEXT: usize = 256;

/// The libzmq contexts of one server: as many as its peers need.
#[derive(Clone)]
pub(crate) struct Contexts(Arc<Mutex<Vec<ContextSlot>>>);

/// The context for the sockets of one peer, or for those of the inlet. The clones of `count` show
/// how many use it.
#[derive(Clone)]
pub(crate) struct ContextSlot {
    context: zmq::Context,
    count: Arc<()>,
}

impl Contexts {
    pub(crate) fn new() -> Self {
        allocator::keep_freed_memory();
        Self(Arc::default())
    }

    /// Returns a context with room for the sockets of another peer.
    pub(crate) fn slot(&self) -> ContextSlot {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let has_room = |slot: &&ContextSlot| Arc::strong_count(&slot.count) <= PEERS_PER_CONTEXT;
        if let Some(slot) = slots.iter().find(has_room) {
            return slot.clone();
        }
        let slot = ContextSlot { context: zmq::Context::new(), count: Arc::default() };
        slots.push(slot.clone());
        slot
    }
}

impl ContextSlot {
    fn socket(&self, kind: zmq::SocketType) -> io::Result<zmq::Socket> {
        Ok(self.context.socket(kind)?)
    }
}

/// Listens on `endpoint` for frames whose bodies have up to `max_body` bytes. If there are `keys`, the
/// inlet accepts only connections with one of them.
pub(crate) fn listen(
    slot: ContextSlot,
    endpoint: &str,
    max_body: usize,
    keys: Option<&Arc<Keyring>>,
) -> io::Result<(Box<dyn Inlet>, ZmqWaker)> {
    match keys {
        #[cfg(feature = "tls")]
        Some(keys) => {
            let (inlet, waker) = stream::TlsInlet::bind(slot, endpoint, max_body, keys)?;
            Ok((Box::new(inlet), waker))
        }
        _ => {
            let (inlet, waker) = ZmqInlet::bind(slot, endpoint, max_body)?;
            Ok((Box::new(inlet), waker))
        }
    }
}

/// Returns `timeout` in milliseconds, rounded up, so that no wait ends early.
fn whole_millis(timeout: Duration) -> i64 {
    i64::try_from(timeout.as_nanos().div_ceil(1_000_000)).unwrap_or(i64::MAX)
}

/// Sets the options that the sockets of both directions share.
fn set_common(socket: &zmq::Socket, url: &str) -> io::Result<()> {
    socket.set_linger(0)?;
    socket.set_ipv6(url.starts_with("tcp://["))?;
    socket.set_handshake_ivl(HANDSHAKE_MS)?;
    socket.set_tcp_keepalive(1)?;
    socket.set_tcp_keepalive_idle(KEEPALIVE_IDLE_S)?;
    socket.set_tcp_keepalive_intvl(KEEPALIVE_INTERVAL_S)?;
    socket.set_tcp_keepalive_cnt(KEEPALIVE_PROBES)?;
    Ok(())
}
