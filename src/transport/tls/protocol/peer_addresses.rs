//! The addresses from which peers are expected to connect.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use crate::endpoint::Endpoint;
use crate::id::Pid;
use crate::key::Keyring;
use crate::sync::Mutex;

/// The known IP addresses of all peers. A handshake from one of these addresses gets priority over
/// other handshakes. An address is never used for authentication.
///
/// All clones share the same map. Background threads resolve the peers' urls and store the results
/// here, so that the input thread never waits for DNS.
#[derive(Clone, Default)]
pub(crate) struct PeerAddresses(Arc<Mutex<BTreeMap<Pid, KnownAddresses>>>);

#[derive(Default)]
struct KnownAddresses {
    url: Option<Endpoint>,
    /// The addresses to which `url` last resolved.
    resolved: Vec<IpAddr>,
    /// The source address of the peer's last authenticated connection. If the peer is behind NAT,
    /// this address may not be among those in `resolved`.
    authenticated: Option<IpAddr>,
}

impl PeerAddresses {
    pub(crate) fn set_url(&self, peer: Pid, url: &Endpoint) {
        self.0.lock().entry(peer).or_default().url = Some(url.clone());
    }

    pub(crate) fn set_resolved(&self, peer: Pid, addresses: Vec<IpAddr>) {
        self.0.lock().entry(peer).or_default().resolved = addresses;
    }

    pub(super) fn set_authenticated(&self, peer: Pid, address: Option<IpAddr>) {
        self.0.lock().entry(peer).or_default().authenticated = address;
    }

    /// Returns whether `address` is a known address of a peer that `keys` lists.
    pub(crate) fn contains(&self, address: IpAddr, keys: &Keyring) -> bool {
        self.0.lock().iter().any(|(peer, known)| {
            let has_address =
                known.resolved.contains(&address) || known.authenticated == Some(address);
            has_address && keys.peers.contains_key(peer)
        })
    }

    /// Returns the url of each peer that `keys` lists.
    pub(super) fn urls(&self, keys: &Keyring) -> Vec<(Pid, Endpoint)> {
        let known = self.0.lock();
        let with_url = |peer: &Pid| Some((*peer, known.get(peer)?.url.clone()?));
        keys.peers.keys().filter_map(with_url).collect()
    }
}
