//! Caches the addresses of the servers, and refreshes them in the background.
//!
//! An address is removed from the cache only when a later lookup succeeds and no longer lists it.
//! Calls therefore keep working while the name servers are slow or down.

use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;

use crate::error::Failure;
use crate::transport::{LookupResult, Transport};
use crate::url::Url;

/// How often a name is looked up while the client is in use. The interval is fixed, because the
/// system's resolver does not reveal the TTL of a DNS record.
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
    /// Contains one host for each url. The lock is never held during a lookup.
    hosts: Mutex<Vec<Host>>,
}

struct Host {
    url: Url,
    /// The addresses of the host, in the resolver's order of preference. The list is empty until a
    /// lookup succeeds.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup failed.
    error: Option<String>,
    state: LookupState,
    /// The time at which the last lookup started.
    looked_up: Option<Duration>,
    /// Whether a request to this host has failed since the last lookup. If so, the next lookup is
    /// due sooner.
    has_failed: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum LookupState {
    /// The host is an IP address.
    Unnecessary,
    Idle,
    Running,
    /// No thread could be started for the lookup. If all known endpoints fail, `handle_outage` runs
    /// the lookup on the calling thread.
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

    /// Records that a request to this url has failed. The server may have moved, so the next lookup
    /// is due after `RETRY_INTERVAL` instead of `REFRESH_INTERVAL`.
    pub(crate) fn handle_failure(&self, url: usize) {
        self.hosts.lock()[url].has_failed = true;
    }

    /// Makes the next lookup of every host due sooner. A call uses this when all known endpoints
    /// have failed, or when no endpoint is known yet.
    ///
    /// This also runs, on the calling thread, the lookups for which no background thread could be
    /// started. Those lookups may block for a long time, but the call has no other way to make
    /// progress.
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

    /// Returns a failure for each url that has no address yet, which explains why its host name is
    /// unresolved.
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
