//! Keeps a pool of connections for each address.
//!
//! `ureq` pools connections by host name, and decides by itself which address of the host it
//! connects to. This client needs to choose the address, so each address gets its own `ureq` agent,
//! whose resolver returns only that address.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ureq::Agent;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    ConnectionDetails, Connector, NextTimeout, RustlsConnector, TcpConnector, Transport,
};

/// How many idle connections are kept for each address. Up to this many threads can share a client
/// without having to reconnect for their requests.
const MAX_IDLE_CONNECTIONS: usize = 64;

/// How long an idle connection is kept. Many load balancers close an idle connection after 60 s, so
/// the client stops using it earlier. If a command were sent just as the load balancer closes the
/// connection, the client could not tell whether the command arrived.
const MAX_IDLE_TIME: Duration = Duration::from_secs(50);

/// The size of each connection's input buffer and output buffer. The HTTP headers must fit into
/// these buffers.
const BUFFER_BYTES: usize = 32 << 10;

pub(super) struct Pools {
    config: Config,
    tls: SharedTls,
    pools: Mutex<BTreeMap<SocketAddr, Pool>>,
}

struct Pool {
    agent: Agent,
    last_used: Instant,
}

#[derive(Debug)]
struct FixedAddress(SocketAddr);

/// Gives all connections one TLS configuration, so that the root certificates are parsed only once
/// and TLS sessions can be resumed.
#[derive(Clone, Debug, Default)]
struct SharedTls(Arc<RustlsConnector>);

impl Pools {
    pub(super) fn new(roots: &[Certificate<'static>]) -> Self {
        #[expect(deprecated, reason = "`ring` builds quickly. The documentation names its limit")]
        let provider = rustls::crypto::ring::default_provider();
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(Arc::new(provider))
            .root_certs(RootCerts::new_with_certs(roots))
            .build();
        let config = Agent::config_builder()
            .tls_config(tls)
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(None)
            .max_idle_connections(MAX_IDLE_CONNECTIONS)
            .max_idle_connections_per_host(MAX_IDLE_CONNECTIONS)
            .max_idle_age(MAX_IDLE_TIME)
            .input_buffer_size(BUFFER_BYTES)
            .output_buffer_size(BUFFER_BYTES)
            .user_agent(concat!("raft-service-client/", env!("CARGO_PKG_VERSION")))
            .build();
        Self { config, tls: SharedTls::default(), pools: Mutex::default() }
    }

    /// Returns the agent that connects to this address, and closes the pools that are no longer in
    /// use.
    pub(super) fn agent(&self, address: SocketAddr) -> Agent {
        let now = Instant::now();
        let mut pools = self.pools.lock();
        pools.retain(|_, pool| now.saturating_duration_since(pool.last_used) < MAX_IDLE_TIME);
        let pool = pools.entry(address).or_insert_with(|| {
            let connector = TcpConnector::default().chain(self.tls.clone());
            let agent = Agent::with_parts(self.config.clone(), connector, FixedAddress(address));
            Pool { agent, last_used: now }
        });
        pool.last_used = now;
        pool.agent.clone()
    }

    /// Closes the idle connections to this address. Requests in flight continue.
    pub(super) fn discard(&self, address: SocketAddr) {
        self.pools.lock().remove(&address);
    }
}

impl Resolver for FixedAddress {
    fn resolve(
        &self,
        _: &Uri,
        _: &Config,
        _: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let mut addresses = self.empty();
        addresses.push(self.0);
        Ok(addresses)
    }
}

impl<In: Transport> Connector<In> for SharedTls {
    type Out = <RustlsConnector as Connector<In>>::Out;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        tcp: Option<In>,
    ) -> Result<Option<Self::Out>, ureq::Error> {
        let details = ConnectionDetails {
            // `ureq` does not cache the TLS configuration for a request that overrides any of the
            // agent's settings. Our requests override only timeouts, which do not affect TLS, so
            // clear this flag to enable the cache.
            request_level: false,
            addrs: details.addrs.clone(),
            current_time: Arc::clone(&details.current_time),
            run_connector: Arc::clone(&details.run_connector),
            register_shutdown: Arc::clone(&details.register_shutdown),
            ..*details
        };
        self.0.connect(&details, tcp)
    }
}
