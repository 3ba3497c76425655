//! The HTTP API. This module limits the memory and the time that requests can use, while the
//! [`listener`](crate::listener) limits the connections.

mod access;
mod commands;
mod concurrency;
mod endpoint;
mod handlers;
mod leader;
mod origins;
mod pacer;
mod queries;
mod readiness;
mod request;
mod request_limiter;
mod request_log;
mod response;
mod response_budget;
mod scrapes;
mod tokens;
mod watches;

use std::fmt;
use std::sync::Arc;

use axum::Router;
use axum::body::HttpBody;
use axum::extract::Request;
use axum::http::header::CONNECTION;
use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use axum::routing::any;
use bytes::Bytes;
use raft_replica::prometheus::prometheus_client::metrics::counter::Counter;
use raft_replica::prometheus::prometheus_client::metrics::histogram::Histogram;
use raft_replica::{Config, Replica};

pub use self::access::Access;
use self::access::Grant;
use self::endpoint::Endpoint;
use self::handlers::Handlers;
pub(crate) use self::leader::Leader;
use self::leader::PublicUrls;
use self::origins::Origins;
use self::request_log::{LogLine, RequestLog};
pub(crate) use self::tokens::TokenWatcher;
pub use self::tokens::Tokens;
use crate::backend::Backend;
use crate::error::Error;
use crate::failure::{Code, Failure};
use crate::metrics::Metrics;
use crate::service::Service;

const RAFT_LEADER: HeaderName = HeaderName::from_static("raft-leader");
const RAFT_TIME: HeaderName = HeaderName::from_static("raft-time");

/// The HTTP API of a service, for a program that runs its own axum application and replica.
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
/// # What your server must do
///
/// The API bounds the memory and the time of the requests that reach it, but it does not see the
/// connections. [`Server::run_with`](crate::Server::run_with) takes care of those, and also serves
/// routes of your own. `axum::serve` does not protect the connections, so put it behind a proxy
/// such as nginx, or do the following yourself:
///
/// - Add TLS, and limit the number of connections. Each of them can hold a body of 1 MiB for 90 s.
/// - Limit the size of the headers, and the time for sending them.
/// - Close connections whose clients stop reading.
/// - Add `Connection: close` to each response that leaves the body of its request unread, including
///   those of your own routes and of your fallback. Otherwise hyper keeps accepting pipelined
///   requests while earlier responses are still unsent, and a single client that never reads can
///   fill the memory. The routes of the API do this by themselves.
/// - Call [`drain`](Self::drain) and [`stop`](Self::stop) before you shut down.
#[derive(Clone)]
pub struct Api {
    shared: Arc<Shared>,
    access: Arc<Access>,
}

/// The settings that a [`Program`](crate::Program) adds to its API.
#[derive(Default)]
pub(crate) struct ApiSettings {
    pub origins: Vec<String>,
    /// The OpenAPI document, in JSON.
    pub openapi: Option<Bytes>,
}

struct Shared {
    handlers: Handlers,
    public_urls: PublicUrls,
    origins: Origins,
    metrics: Metrics,
    log: RequestLog,
    openapi: Option<Bytes>,
}

/// Serves one path of an API. It keeps the metrics of that path at hand, so that a request does not
/// have to look them up by their labels.
struct Route {
    api: Api,
    endpoint: Endpoint,
    successes: Counter,
    /// The latency histogram. It exists only for the paths in `Endpoint::CALLS`: commands, queries
    /// and ids.
    latency_seconds: Option<Histogram>,
}

impl Api {
    /// Starts the threads that run your code for the requests. They end once the API and its
    /// routers are dropped.
    ///
    /// `config` supplies each server's `public_url`, which the API uses to tell clients where the
    /// leader is, in the header `Raft-Leader`. Web pages that are served from the origin of any
    /// `public_url` may call the API.
    ///
    /// # Errors
    ///
    /// If a `public_url` is invalid, or if a thread cannot start.
    pub fn new<S: Service>(
        replica: Arc<Replica<S>>,
        config: &Config,
        access: Access,
    ) -> Result<Self, Error> {
        Self::start(replica, config, access, &ApiSettings::default())
    }

    pub(crate) fn start(
        backend: Arc<dyn Backend>,
        config: &Config,
        access: Access,
        settings: &ApiSettings,
    ) -> Result<Self, Error> {
        let public_urls = PublicUrls::of(config)?;
        let origins = Origins::new(&settings.origins, &public_urls.urls)?;
        let metrics = Metrics::default();
        let handlers = Handlers::start(backend, &metrics)?;
        let log = RequestLog::default();
        let openapi = settings.openapi.clone();
        let shared = Shared { handlers, public_urls, origins, metrics, log, openapi };
        Ok(Self { shared: Arc::new(shared), access: Arc::new(access) })
    }

    /// Returns the routes `/v1/command`, `/v1/query`, `/v1/ids`, `/ready`, `/live` and `/metrics`.
    /// They need a tokio runtime with timers.
    pub fn router(&self) -> Router {
        let router = self.routes(&Endpoint::CALLS).merge(self.routes(&Endpoint::MONITORING));
        match self.shared.openapi {
            Some(_) => router.merge(self.routes(&[Endpoint::OpenApi])),
            None => router,
        }
    }

    /// Asks the clients to move to other servers, and keeps serving them. From now on, `/ready`
    /// fails and each response closes its connection. Call this a few seconds before you stop
    /// listening, so that load balancers can notice it. It also [announces the
    /// shutdown](raft_replica::Replica::announce_shutdown) to the other servers.
    pub fn drain(&self) {
        self.shared.handlers.begin_drain();
    }

    /// Works like [`drain`](Self::drain), and also ends all present and later watches with the
    /// status 503. Call this when you stop listening, because a graceful shutdown would otherwise
    /// wait until every watch has timed out.
    pub fn stop(&self) {
        self.drain();
        self.shared.handlers.stop.request();
    }

    /// Returns the route for `/`, and a fallback that answers unknown paths with 404. The server
    /// uses them only if the program adds no routes of its own.
    pub(crate) fn remaining_routes(&self) -> Router {
        self.routes(&[Endpoint::Root]).fallback(not_found)
    }

    /// Returns the routes for the separate monitoring port: the health checks and the metrics. They
    /// require no token.
    pub(crate) fn monitoring_router(&self) -> Router {
        let open = Self { shared: Arc::clone(&self.shared), access: Arc::new(Access::Anyone) };
        open.routes(&Endpoint::MONITORING).merge(open.routes(&[Endpoint::Root]))
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }

    pub(crate) fn public_urls(&self) -> Vec<String> {
        let urls = self.shared.public_urls.urls.iter();
        urls.map(|url| url.to_string().trim_end_matches('/').to_owned()).collect()
    }

    pub(crate) fn leader(&self) -> Leader {
        self.shared.handlers.leader.clone()
    }

    pub(crate) async fn replica_stopped(&self) {
        self.shared.handlers.leader.replica_stopped().await;
    }

    fn routes(&self, endpoints: &[Endpoint]) -> Router {
        let mut router = Router::new();
        for &endpoint in endpoints {
            let route = Arc::new(Route::new(self.clone(), endpoint));
            router = router.route(endpoint.path(), any(move |request| route.serve(request)));
        }
        router
    }
}

impl Route {
    fn new(api: Api, endpoint: Endpoint) -> Self {
        let metrics = api.metrics();
        let successes = metrics.responses(endpoint.path(), "ok");
        let is_call = Endpoint::CALLS.contains(&endpoint);
        let latency_seconds = is_call.then(|| metrics.latency_seconds(endpoint.path()));
        Self { api, endpoint, successes, latency_seconds }
    }

    async fn serve(self: Arc<Self>, mut request: Request) -> Response {
        let Shared { handlers, public_urls, origins, metrics, log, .. } = &*self.api.shared;
        let endpoint = self.endpoint;
        let mut line = log.begin(endpoint, &request);
        // Watches are left out of the latency histogram. They wait on purpose, so their long
        // durations would hide the latency of the plain queries.
        let is_watch = matches!(request::watch(request.uri()), Ok(Some(_)));
        let origin = origins.find(request.headers());
        let is_call = Endpoint::CALLS.contains(&endpoint);
        let is_for_pages = is_call || endpoint == Endpoint::OpenApi;
        let is_preflight = is_for_pages && origins::is_preflight(&request);
        let result = if is_preflight {
            origins.preflight(request.headers())
        } else {
            self.dispatch(&mut request, &mut line).await
        };

        let failure = result.as_ref().err().map(|failure| failure.code);
        let mut response = result.unwrap_or_else(|failure| endpoint.failed(&failure));
        line.status = Some(response.status());
        line.failure = failure;
        match failure {
            None => self.successes.inc(),
            Some(code) => metrics.responses(endpoint.path(), code.name()).inc(),
        };
        if let Some(latency_seconds) = &self.latency_seconds
            && !is_preflight
            && !is_watch
        {
            latency_seconds.observe(line.arrival.elapsed().as_secs_f64());
        }

        if let Some(url) = handlers.leader.pid().and_then(|pid| public_urls.get(pid)) {
            response.headers_mut().insert(RAFT_LEADER, url.clone());
        }
        if let Some(origin) = origin {
            origins::share(&mut response, origin);
        }
        if is_call && !is_preflight && failure.is_none() {
            response
                .headers_mut()
                .insert(RAFT_TIME, response::unix_millis(handlers.cluster_time()));
        }
        // Close the connection if the client should move to another server. A client behind a load
        // balancer can reach another server only by opening a new connection.
        let should_move = failure == Some(Code::Unavailable) || handlers.drain.is_requested();
        // Also close the connection if the request body was not read to its end, because the
        // connection cannot be reused in that case. The header warns a proxy not to send its next
        // request on this connection.
        let has_unread_body = !request.body().is_end_stream();
        if should_move || has_unread_body {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    async fn dispatch(
        &self,
        request: &mut Request,
        line: &mut LogLine<'_>,
    ) -> Result<Response, Failure> {
        let Shared { handlers, public_urls, origins, openapi, .. } = &*self.api.shared;
        let endpoint = self.endpoint;
        endpoint.check_method(request.method())?;
        let mut grant = Grant::Open;
        if let Some(right) = endpoint.needed_right() {
            grant = self.api.access.authenticate(request.headers(), &public_urls.urls, origins)?;
            line.caller = Some(grant.caller());
            grant.require(right)?;
        }
        match endpoint {
            Endpoint::Command => handlers.command(request, &grant, line).await,
            Endpoint::Query => handlers.query(request, &grant).await,
            Endpoint::Ids => handlers.new_id(request, &grant).await,
            Endpoint::Ready | Endpoint::Root => handlers.ready(),
            Endpoint::Live => handlers.live(),
            Endpoint::Metrics => handlers.metrics().await,
            Endpoint::OpenApi => {
                Ok(response::ok("application/json", openapi.clone().unwrap_or_default()))
            }
        }
    }
}

impl fmt::Debug for Api {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Api").field("access", &self.access).finish_non_exhaustive()
    }
}

/// Answers a request for an unknown path.
async fn not_found() -> Response {
    let detail = "the paths are /v1/command, /v1/query, /v1/ids, /ready, /live and /metrics";
    response::failed(&Failure::new(Code::NotFound, detail))
}
