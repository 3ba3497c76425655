//! Looks up the current addresses of peers.
//!
//! Handshakes from the known addresses of peers get priority. A peer that has restarted at a new
//! address lacks this priority, so a flood of other connections could lock it out. To learn the new
//! address, the server queries DNS when a connection comes from an unknown address.
//!
//! The server also queries DNS when it connects to a peer, but it cannot rely on those queries, for
//! two reasons. First, they run only after the old address has failed, and the peer may be locked
//! out until then. Second, they may never run, because a server does not connect to a peer that has
//! removed it from the configuration.

use std::net::IpAddr;
use std::thread::{self, JoinHandle};

use crate::endpoint::Endpoint;
use crate::id::Pid;
use crate::trace::log;
use crate::transport::net::{CandidateAddress, resolve};
use crate::transport::tls::protocol::PeerAddresses;

/// Updates the addresses of peers on a thread of its own, so that the input thread never waits for
/// DNS.
pub(super) struct AddressLookup {
    addresses: PeerAddresses,
    thread: Option<JoinHandle<()>>,
}

impl AddressLookup {
    pub(super) fn new(addresses: PeerAddresses) -> Self {
        Self { addresses, thread: None }
    }

    /// Starts to look up these urls in the background. Does nothing if the previous lookup is still
    /// running.
    pub(super) fn start(&mut self, urls: Vec<(Pid, Endpoint)>) {
        if self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return;
        }
        let addresses = self.addresses.clone();
        let run = move || {
            for (peer, url) in urls {
                // If the lookup fails, keep the peer's previous addresses, which are still the best
                // guess.
                if let Ok(candidates) = resolve(&url) {
                    addresses.set_resolved(peer, ip_addresses(&candidates));
                }
            }
        };
        match thread::Builder::new().name("lookup".into()).spawn(run) {
            Ok(thread) => self.thread = Some(thread),
            Err(error) => log!(debug, "connection", "cannot look up the peers", cause = %error),
        }
    }
}

/// Returns the IP addresses of the candidates. IPv4-mapped addresses are converted to plain IPv4,
/// as the listener does for incoming connections, so that the two can be compared.
pub(super) fn ip_addresses(candidates: &[CandidateAddress]) -> Vec<IpAddr> {
    let addresses = candidates.iter().filter_map(|candidate| candidate.address.as_socket());
    addresses.map(|address| address.ip().to_canonical()).collect()
}
