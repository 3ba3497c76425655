//! Looks up the current addresses of peers.
//!
//! An attempt to connect looks up a url too. But a server makes no attempts after a peer ends, and the peer may restart
//! at another address. A flood could keep it out for as long as this address is unknown.

use std::net::IpAddr;
use std::thread::{self, JoinHandle};

use crate::id::Pid;
use crate::trace::log;
use crate::transport::net::{Candidate, endpoints};
use crate::transport::tls::PeerAddresses;

/// Updates the addresses of peers on a thread of its own, so that the input thread never waits for DNS.
pub(super) struct Lookup {
    addresses: PeerAddresses,
    thread: Option<JoinHandle<()>>,
}

impl Lookup {
    pub(super) fn new(addresses: PeerAddresses) -> Self {
        Self { addresses, thread: None }
    }

    /// Starts to look up these urls, unless the last lookup still waits for DNS.
    pub(super) fn start(&mut self, urls: Vec<(Pid, String)>) {
        if self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return;
        }
        let addresses = self.addresses.clone();
        let run = move || {
            for (peer, url) in urls {
                // If DNS fails, the last addresses are still the best guess.
                if let Ok(candidates) = endpoints(&url) {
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

/// Returns the addresses in the form that the listener reports.
pub(super) fn ip_addresses(candidates: &[Candidate]) -> Vec<IpAddr> {
    let addresses = candidates.iter().filter_map(|candidate| candidate.address.as_socket());
    addresses.map(|address| address.ip().to_canonical()).collect()
}
