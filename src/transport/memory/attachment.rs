//! Connects one server to the simulated network.

use std::io;
use std::sync::Arc;

use crossbeam_channel::{Sender, bounded};

use super::driver::Driver;
use crate::endpoint::Endpoint;
use crate::id::Pid;
use crate::key::Keyring;
use crate::transport::memory::network::{ConnectionId, Ends, Route};
use crate::transport::memory::{MemoryInlet, MemoryOutlet, Owner, Sent};
use crate::transport::{Binding, Dialer, Outlet};

/// Makes the server `own` listen at `url` in the simulated network, and returns that server's
/// transport.
pub(crate) fn listen(network: &Driver, own: Pid, url: &str) -> io::Result<Binding> {
    let (inlet, waker, arrivals) = MemoryInlet::new();
    let url = Arc::<str>::from(url);
    let address = Arc::clone(&url);
    network.check()?;
    network.with(|network, _| network.listen(address, arrivals))?;
    let (notify, notified) = bounded(1);
    let address = Listening { network: network.clone(), url };
    Ok(Binding {
        dialer: Box::new(NetworkDialer { network: network.clone(), own, notify }),
        inlet: Box::new(inlet.listening_at(address)),
        waker: Box::new(waker),
        notified,
    })
}

/// A guard that removes the server's url from the network when the guard is dropped.
struct Listening {
    network: Driver,
    url: Arc<str>,
}

impl Drop for Listening {
    fn drop(&mut self) {
        self.network.with(|network, _| network.stop_listening(&self.url));
    }
}

/// Connects a server to its peers.
struct NetworkDialer {
    network: Driver,
    own: Pid,
    notify: Sender<()>,
}

impl Dialer for NetworkDialer {
    fn outlet(&self, peer: Pid, url: &Endpoint, _keys: Option<&Arc<Keyring>>) -> Box<dyn Outlet> {
        let (owner, events) = Owner::new(self.notify.clone());
        let ends = Ends {
            route: Route { from: self.own, to: peer },
            address: url.to_string().into(),
            owner,
        };
        let id = self.network.with(|network, _| network.add(ends));
        let connection = ConnectionHandle { network: self.network.clone(), id };
        Box::new(MemoryOutlet::over(move |sent| connection.take(sent), events))
    }
}

/// A handle to the connection to one peer. Dropping the handle removes the connection from the
/// network.
struct ConnectionHandle {
    network: Driver,
    id: ConnectionId,
}

impl ConnectionHandle {
    fn take(&self, sent: Sent) -> io::Result<()> {
        self.network.with(|network, now| match sent {
            Sent::Frame(frame) => network.send(self.id, &frame, now),
            Sent::Connect => network.connect(self.id, now),
        });
        Ok(())
    }
}

impl Drop for ConnectionHandle {
    fn drop(&mut self) {
        self.network.with(|network, _| network.remove(self.id));
    }
}
