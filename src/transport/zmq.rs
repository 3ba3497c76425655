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
mod shared;
mod socket;
#[cfg(feature = "tls")]
mod stream;
mod version;
mod waker;

pub use version::{Libzmq, libzmq};

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use crossbeam_channel::{Sender, bounded};

use self::attempt::Attempt;
use self::inlet::ZmqInlet;
use self::outlet::ZmqOutlet;
use self::waker::ZmqWaker;
use crate::id::Pid;
use crate::key::Keyring;
use crate::link::Limits;
use crate::transport::{Binding, Dialer, Inlet, Outlet};

/// How many peers share one context of libzmq. A context has room for 1,023 sockets, and the crate
/// `zmq` cannot change that. Each peer needs one socket, and a few more while its connection is
/// replaced.
const PEERS_PER_CONTEXT: usize = 256;

/// Listens on `endpoint`. If there are `keys`, the inlet accepts only connections with one of them.
pub(crate) fn listen(
    endpoint: &str,
    keys: Option<&Arc<Keyring>>,
    limits: Limits,
) -> io::Result<Binding> {
    allocator::keep_freed_memory();
    let (notify, notified) = bounded(1);
    let dialer = ZmqDialer { contexts: Mutex::default(), notify, max_held: limits.max_held() };
    let context = dialer.context();
    let waker = ZmqWaker::new()?;
    let max_body = limits.frames.max;
    let inlet: Box<dyn Inlet> = match keys {
        #[cfg(feature = "tls")]
        Some(keys) => Box::new(stream::TlsInlet::bind(context, endpoint, &waker, max_body, keys)?),
        _ => Box::new(ZmqInlet::bind(context, endpoint, &waker, max_body)?),
    };
    Ok(Binding { dialer: Box::new(dialer), inlet, waker: Box::new(waker), notified })
}

struct ZmqDialer {
    /// The reference count of each context shows how many peers use it.
    contexts: Mutex<Vec<Arc<zmq::Context>>>,
    notify: Sender<()>,
    max_held: usize,
}

impl ZmqDialer {
    /// Returns a context with room for the sockets of another peer.
    fn context(&self) -> Arc<zmq::Context> {
        let mut contexts = self.contexts.lock().unwrap_or_else(PoisonError::into_inner);
        let free = contexts.iter().find(|context| Arc::strong_count(context) <= PEERS_PER_CONTEXT);
        if let Some(context) = free {
            return Arc::clone(context);
        }
        let context = Arc::new(zmq::Context::new());
        contexts.push(Arc::clone(&context));
        context
    }
}

impl Dialer for ZmqDialer {
    fn outlet(&self, peer: Pid, url: &str, keys: Option<&Arc<Keyring>>) -> Box<dyn Outlet> {
        let attempt = Attempt::new(peer, self.context(), url, keys.cloned(), self.max_held);
        Box::new(ZmqOutlet::new(attempt, self.notify.clone()))
    }
}
