//! Caches the addresses of the servers, and refreshes them in the background.
//!
//! An address stays in the cache until a later lookup succeeds without it. Calls therefore continue while the name
//! servers are slow or down.

use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;

use crate::error::Failure;
use crate::transport::{LookupResult, Transport};
use crate::url::Url;

/// How often a name is looked up while the client is in use. The system's resolver does not reveal a record's TTL.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// How often a name is looked up while attempts fail, since the server may have moved.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// One address of one url.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Endpoint {
    /// An index into the client's urls.
    pub url: usize,
    pub address: SocketAddr,
}

pub(crate) struct AddressCache {
    /// One for each url. The lock is never held during a lookup.
    hosts: Mutex<Vec<Host>>,
}

struct Host {
    url: Url,
    /// In the resolver's order of preference. Empty until a lookup succeeds.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup failed.
    error: Option<String>,
    state: LookupState,
    /// When the last lookup started.
    looked_up: Option<Duration>,
    /// Whether an attempt failed since the last lookup.
    has_failed: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum LookupState {
    /// The host is an IP address.
    Unnecessary,
    Idle,
    Running,
    /// No thread could be started for the lookup.
    Postponed,
}

impl AddressCache {
    pub(crate) fn new(urls: &[Url]) -> Self {
        Self { hosts: Mutex::new(urls.iter().cloned().map(Host::new).collect()) }
    }

    /// Returns all known endpoints without waiting, and starts the lookups that are due.
    pub(crate) fn endpoints(&self, transport: &impl Transport) -> Vec<Endpoint> {
        let mut hosts = self.hosts.lock();
        for lookup in transport.take_finished_lookups() {
            hosts[lookup.url].finish_lookup(lookup.result);
        }

        let now = transport.now().monotonic;
        let mut endpoints = Vec::new();
        for (url, host) in hosts.iter_mut().enumerate() {
            if host.is_lookup_due(now) {
                host.looked_up = Some(now);
                host.has_failed = false;
                host.state = match transport.start_lookup(url, &host.url) {
                    Ok(()) => LookupState::Running,
                    Err(_) => LookupState::Postponed,
                };
            }
            endpoints.extend(host.addresses.iter().map(|&address| Endpoint { url, address }));
        }
        endpoints
    }

    /// Brings the next lookup of this url forward.
    pub(crate) fn handle_failure(&self, url: usize) {
        self.hosts.lock()[url].has_failed = true;
    }

    /// Reacts to the failure of all known endpoints, or to the lack of any.
    ///
    /// Postponed lookups now run on the calling thread. They may block for a long time, but the call cannot proceed in
    /// any other way.
    pub(crate) fn handle_outage(&self, transport: &impl Transport) {
        let mut postponed = Vec::new();
        for (index, host) in self.hosts.lock().iter_mut().enumerate() {
            host.has_failed = true;
            if host.state == LookupState::Postponed {
                host.state = LookupState::Running;
                postponed.push((index, host.url.clone()));
            }
        }
        for (index, url) in postponed {
            let result = transport.look_up(&url);
            self.hosts.lock()[index].finish_lookup(result);
        }
    }

    /// Returns the reason for each url that is still without an address.
    pub(crate) fn failures(&self) -> Vec<Failure> {
        let hosts = self.hosts.lock();
        hosts.iter().filter(|host| host.addresses.is_empty()).map(Host::failure).collect()
    }
}

impl Host {
    fn new(url: Url) -> Self {
        let (addresses, state) = match url.literal_address() {
            Some(address) => (vec![address], LookupState::Unnecessary),
            None => (Vec::new(), LookupState::Idle),
        };
        Self { url, addresses, error: None, state, looked_up: None, has_failed: false }
    }

    fn is_lookup_due(&self, now: Duration) -> bool {
        let interval = if self.has_failed { RETRY_INTERVAL } else { REFRESH_INTERVAL };
        match self.state {
            LookupState::Unnecessary | LookupState::Running => false,
            LookupState::Idle | LookupState::Postponed => {
                self.looked_up.is_none_or(|looked_up| now >= looked_up + interval)
            }
        }
    }

    fn finish_lookup(&mut self, result: LookupResult) {
        self.state = LookupState::Idle;
        match result {
            Ok(addresses) => {
                self.addresses = addresses;
                self.has_failed = false;
            }
            Err(error) => self.error = Some(error),
        }
    }

    fn failure(&self) -> Failure {
        let cause = self.error.as_deref().unwrap_or("no name server has answered yet");
        let reason = format!("cannot resolve {}: {cause}", self.url.host());
        Failure { url: self.url.as_str().to_owned(), reason }
    }
}
