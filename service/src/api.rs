//! The HTTP API. It bounds what a request can cost; the [`listener`](crate::listener) bounds the connections.

mod access;
mod admission;
mod coalesced;
mod handlers;
mod leader;
mod outbox;
mod pacer;
mod pool;
mod queries;
mod request;
mod response;
mod watches;

use std::fmt;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::header::ALLOW;
use axum::http::{HeaderName, HeaderValue, Method};
use axum::response::Response;
use axum::routing::any;
use raft_replica::{Config, Replica};

use self::access::Right;
pub use self::access::{Access, Tokens};
use self::handlers::Handlers;
use self::leader::PublicUrls;
pub(crate) use self::pool::log_panics_of_requests;
use crate::any_service::AnyService;
use crate::backend::Backend;
use crate::error::Error;
use crate::failure::{Code, Failure};
use crate::metrics::Metrics;

const RAFT_LEADER: HeaderName = HeaderName::from_static("raft-leader");

/// The HTTP API of a service, for a program that has an axum application and a replica of its own.
///
/// ```no_run
/// # use std::sync::Arc;
/// # use raft_service::raft_replica::{Config, Replica};
/// use raft_service::axum::Router;
/// use raft_service::{Access, Api, Tokens};
///
/// # fn example<S: raft_service::Service>(replica: Arc<Replica<S>>, config: Config) -> Result<(), raft_service::Error> {
/// let api = Api::new(replica, &config, Access::Tokens(Tokens::load("tokens")?))?;
/// let application: Router = Router::new().nest("/bookings", api.router());
/// # Ok(())
/// # }
/// ```
///
/// The API limits the size, the number and the time of its requests. Your server must add TLS, and limit connections
/// and slow headers. [`Server::run_with`](crate::Server::run_with) does that for you.
#[derive(Clone)]
pub struct Api {
    shared: Arc<Shared>,
    access: Arc<Access>,
}

struct Shared {
    handlers: Handlers,
    public_urls: PublicUrls,
    metrics: Metrics,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Endpoint {
    Command,
    Query,
    Ids,
    Ready,
    Live,
    Metrics,
}

impl Api {
    /// Starts the threads that run your code for the requests. They end once the API and its routers are dropped.
    ///
    /// `config` has the `public_url`s for the header `Raft-Leader`.
    ///
    /// # Errors
    ///
    /// If a `public_url` is invalid, or if a thread cannot start.
    pub fn new<S: AnyService>(
        replica: Arc<Replica<S>>,
        config: &Config,
        access: Access,
    ) -> Result<Self, Error> {
        Self::start(replica, config, access)
    }

    pub(crate) fn start(
        backend: Arc<dyn Backend>,
        config: &Config,
        access: Access,
    ) -> Result<Self, Error> {
        let public_urls = PublicUrls::of(config)?;
        let metrics = Metrics::default();
        let handlers = Handlers::start(backend, &metrics)?;
        let shared = Shared { handlers, public_urls, metrics };
        Ok(Self { shared: Arc::new(shared), access: Arc::new(access) })
    }

    /// Returns the routes `/v1/command`, `/v1/query`, `/v1/ids`, `/ready`, `/live` and `/metrics`. They need a tokio
    /// runtime with timers.
    pub fn router(&self) -> Router {
        self.routes(&[Endpoint::Command, Endpoint::Query, Endpoint::Ids])
            .merge(self.routes(&Endpoint::MONITORING))
    }

    /// Ends all present and later watches with the status 503, and makes `/ready` fail. Other requests are still
    /// served. Call this first when your program stops, or a graceful shutdown waits for the watches.
    pub fn stop(&self) {
        self.shared.handlers.stop.request();
    }

    /// Returns the probes and the metrics, open to anyone.
    pub(crate) fn monitoring_router(&self) -> Router {
        let open = Self { shared: Arc::clone(&self.shared), access: Arc::new(Access::Anyone) };
        open.routes(&Endpoint::MONITORING)
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }

    pub(crate) async fn replica_stopped(&self) {
        self.shared.handlers.leader.replica_stopped().await;
    }

    fn routes(&self, endpoints: &[Endpoint]) -> Router {
        let mut router = Router::new();
        for &endpoint in endpoints {
            let api = self.clone();
            router =
                router.route(endpoint.path(), any(move |request| api.serve(endpoint, request)));
        }
        router
    }

    async fn serve(self, endpoint: Endpoint, request: Request) -> Response {
        let Shared { handlers, public_urls, metrics } = &*self.shared;
        let result = self.dispatch(endpoint, request).await;
        let code = result.as_ref().map_or_else(|failure| failure.code.name(), |_| "ok");
        metrics.responses.get_or_create(&[("path", endpoint.path()), ("code", code)]).inc();

        let mut response = result.unwrap_or_else(|failure| endpoint.failed(&failure));
        if let Some(url) = handlers.leader.pid().and_then(|pid| public_urls.get(pid)) {
            response.headers_mut().insert(RAFT_LEADER, url.clone());
        }
        response
    }

    async fn dispatch(&self, endpoint: Endpoint, request: Request) -> Result<Response, Failure> {
        let Shared { handlers, public_urls, .. } = &*self.shared;
        endpoint.check_method(request.method())?;
        if let Some(right) = endpoint.needed_right() {
            self.access.check(request.headers(), right, &public_urls.hosts)?;
        }
        match endpoint {
            Endpoint::Command => handlers.command(request).await,
            Endpoint::Query => handlers.query(request).await,
            Endpoint::Ids => handlers.new_id().await,
            Endpoint::Ready => handlers.ready().await,
            Endpoint::Live => handlers.live(),
            Endpoint::Metrics => handlers.metrics().await,
        }
    }
}

impl fmt::Debug for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Api").field("access", &self.access).finish_non_exhaustive()
    }
}

impl Endpoint {
    const MONITORING: [Self; 3] = [Self::Ready, Self::Live, Self::Metrics];

    fn path(self) -> &'static str {
        match self {
            Self::Command => "/v1/command",
            Self::Query => "/v1/query",
            Self::Ids => "/v1/ids",
            Self::Ready => "/ready",
            Self::Live => "/live",
            Self::Metrics => "/metrics",
        }
    }

    fn needed_right(self) -> Option<Right> {
        match self {
            // An id costs an entry in the log.
            Self::Command | Self::Ids => Some(Right::Write),
            Self::Query | Self::Metrics => Some(Right::Read),
            Self::Ready | Self::Live => None,
        }
    }

    /// Returns the value of the header `Allow`.
    fn methods(self) -> &'static str {
        if Self::MONITORING.contains(&self) { "GET, HEAD" } else { "POST" }
    }

    fn check_method(self, method: &Method) -> Result<(), Failure> {
        let methods = self.methods();
        if !methods.split(", ").any(|allowed| allowed == method) {
            let detail = format!("{} allows only {methods}", self.path());
            return Err(Failure::new(Code::MethodNotAllowed, detail));
        }
        Ok(())
    }

    fn failed(self, failure: &Failure) -> Response {
        let mut response = match self {
            Self::Command => response::failed_command(failure),
            _ => response::failed(failure),
        };
        if failure.code == Code::MethodNotAllowed {
            response.headers_mut().insert(ALLOW, HeaderValue::from_static(self.methods()));
        }
        response
    }
}

/// Answers a request for an unknown path.
pub(crate) async fn not_found() -> Response {
    let detail = "the paths are /v1/command, /v1/query, /v1/ids, /ready, /live and /metrics";
    response::failed(&Failure::new(Code::NotFound, detail))
}
