//! Connects one server to the simulated network.

use std::io;
use std::mem::DropGuard;
use std::sync::Arc;

use crossbeam_channel::{Sender, bounded};

use super::driver::NetworkDriver;
use crate::endpoint::Endpoint;
use crate::id::Pid;
use crate::key::Keyring;
use crate::transport::memory::network::{ConnectionEnds, NetworkRoute};
use crate::transport::memory::{
    ConnectionOwner, MemoryFrameReceiver, MemoryFrameSender, NetworkRequest,
};
use crate::transport::{Dialer, FrameSender, TransportBinding};

/// Makes the server `own` listen at `url` in the simulated network, and returns that server's
/// transport.
pub(crate) fn listen(network: &NetworkDriver, own: Pid, url: &str) -> io::Result<TransportBinding> {
    let (frame_receiver, waker, arrivals) = MemoryFrameReceiver::new();
    let url = Arc::<str>::from(url);
    let address = Arc::clone(&url);
    network.check()?;
    network.with(|network, _| network.listen(address, arrivals))?;
    let (notify, notified) = bounded(1);
    let listening = DropGuard::new(network.clone(), move |network| {
        network.with(|network, _| network.stop_listening(&url));
    });
    Ok(TransportBinding {
        dialer: Box::new(NetworkDialer { network: network.clone(), own, notify }),
        frame_receiver: Box::new(MemoryFrameReceiver {
            _address: Some(Box::new(listening)),
            ..frame_receiver
        }),
        waker: Box::new(waker),
        notified,
    })
}

/// Connects a server to its peers.
struct NetworkDialer {
    network: NetworkDriver,
    own: Pid,
    notify: Sender<()>,
}

impl Dialer for NetworkDialer {
    fn frame_sender(
        &self,
        peer: Pid,
        url: &Endpoint,
        _keys: Option<&Arc<Keyring>>,
    ) -> Box<dyn FrameSender> {
        let (owner, events) = ConnectionOwner::new(self.notify.clone());
        let ends = ConnectionEnds {
            route: NetworkRoute { from: self.own, to: peer },
            address: url.to_string().into(),
            owner,
        };
        let id = self.network.with(|network, _| network.add(ends));
        // The connection exists for as long as the frame sender does.
        let network = DropGuard::new(self.network.clone(), move |network| {
            network.with(|network, _| network.remove(id));
        });
        let send = move |request: NetworkRequest| -> io::Result<()> {
            network.with(|network, now| match request {
                NetworkRequest::Frame(frame) => network.send(id, &frame, now),
                NetworkRequest::Connect => network.connect(id, now),
            });
            Ok(())
        };
        Box::new(MemoryFrameSender { send: Box::new(send), events })
    }
}
