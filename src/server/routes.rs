//! How a server connects to its peers, over libzmq or over a simulated network.

use std::io;
use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::id::Pid;
use crate::key::Keyring;
use crate::link::Limits;
use crate::transport::zmq::{self, Attempt, Contexts, ZmqOutlet};
use crate::transport::{Inlet, Outlet, Waker};

/// Opens connections to peers, when the server starts and when its configuration changes.
pub(crate) trait Routes: Send + Sync {
    /// Returns an outlet to a peer at this url. It does not connect yet.
    fn to(&self, peer: Pid, url: &str, keys: Option<&Arc<Keyring>>) -> Box<dyn Outlet>;
}

/// What a transport provides for a server that listens on its url.
pub(crate) struct Access {
    pub(crate) routes: Box<dyn Routes>,
    pub(crate) inlet: Box<dyn Inlet>,
    /// Wakes the inlet.
    pub(crate) waker: Box<dyn Waker>,
    /// Receives a signal when a connection to a peer changes.
    pub(crate) notified: Receiver<()>,
}

impl Access {
    /// Starts to listen over libzmq.
    pub(super) fn over_zmq(
        url: &str,
        keys: Option<&Arc<Keyring>>,
        limits: Limits,
    ) -> io::Result<Self> {
        let contexts = Contexts::new();
        let (inlet, waker) = zmq::listen(contexts.slot(), url, limits.frames.max, keys)?;
        let (notify, notified) = bounded(1);
        Ok(Self {
            routes: Box::new(ZmqRoutes { contexts, notify, limits }),
            inlet,
            waker: Box::new(waker),
            notified,
        })
    }
}

/// Opens connections over libzmq.
struct ZmqRoutes {
    contexts: Contexts,
    notify: Sender<()>,
    limits: Limits,
}

impl Routes for ZmqRoutes {
    fn to(&self, peer: Pid, url: &str, keys: Option<&Arc<Keyring>>) -> Box<dyn Outlet> {
        let (slot, max_held) = (self.contexts.slot(), self.limits.max_held());
        let attempt = Attempt::new(peer, slot, url.to_owned(), keys.cloned(), max_held);
        Box::new(ZmqOutlet::new(attempt, self.notify.clone()))
    }
}
