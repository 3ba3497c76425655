//! Connects one server to the simulated network.

use std::io;
use std::mem::DropGuard;
use std::sync::Arc;

use crossbeam_channel::{Sender, bounded};

use super::driver::Driver;
use crate::endpoint::Endpoint;
use crate::id::Pid;
use crate::key::Keyring;
use crate::transport::memory::network::{Ends, Route};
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
    let listening = DropGuard::new(network.clone(), move |network| {
        network.with(|network, _| network.stop_listening(&url));
    });
    Ok(Binding {
        dialer: Box::new(NetworkDialer { network: network.clone(), own, notify }),
        inlet: Box::new(MemoryInlet { _address: Some(Box::new(listening)), ..inlet }),
        waker: Box::new(waker),
        notified,
    })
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
        // The connection exists for as long as the outlet does.
        let network = DropGuard::new(self.network.clone(), move |network| {
            network.with(|network, _| network.remove(id));
        });
        let send = move |sent: Sent| -> io::Result<()> {
            network.with(|network, now| match sent {
                Sent::Frame(frame) => network.send(id, &frame, now),
                Sent::Connect => network.connect(id, now),
            });
            Ok(())
        };
        Box::new(MemoryOutlet { send: Box::new(send), events })
    }
}
