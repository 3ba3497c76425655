//! Answers the requests of each path.

use std::sync::Arc;
use std::time::SystemTime;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use raft_replica::RequestId;
use raft_replica::prometheus::prometheus_client::registry::Registry;
use tokio::time::timeout;

use super::access::Grant;
use super::commands::Commands;
use super::endpoint::Endpoint;
use super::leader::Leader;
use super::queries::Queries;
use super::readiness::Readiness;
use super::request_limiter::{REQUEST_LIMITS, REQUEST_TIMEOUT, RequestLimiter};
use super::request_log::LogLine;
use super::response_budget::ResponseBudget;
use super::scrapes::Scrapes;
use super::watches::{Watch, Watches};
use super::{request, response};
use crate::backend::Backend;
use crate::error::{Context, Error};
use crate::failure::{Code, Failure};
use crate::format::{Format, RequestBody};
use crate::metrics::Metrics;
use crate::pool::Pool;
use crate::stop::Stop;

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(super) struct Handlers {
    pub leader: Leader,
    /// Requested when the server begins to drain. The server keeps serving its clients, but asks
    /// them to move to other servers.
    pub drain: Stop,
    /// Requested when the server stops listening. This ends all watches.
    pub stop: Stop,
    backend: Arc<dyn Backend>,
    commands: Commands,
    /// Limits the requests for new ids. This is separate from the limit for queries, because
    /// clients need ids to send commands, and a flood of queries must not block commands.
    id_limiter: RequestLimiter,
    query_limiter: RequestLimiter,
    queries: Arc<Queries>,
    watches: Watches,
    readiness: Readiness,
    scrapes: Scrapes,
}

impl Handlers {
    pub(super) fn start(backend: Arc<dyn Backend>, metrics: &Metrics) -> Result<Self, Error> {
        let failed = "cannot start a thread";
        let budget =
            |endpoint: Endpoint| ResponseBudget::new(metrics.undelivered_bytes(endpoint.path()));

        let command_pool = Pool::for_user_code("service-command").context(failed)?;
        let commands = Commands::new(Arc::clone(&backend), command_pool, budget(Endpoint::Command));
        let queries = Arc::new(Queries {
            backend: Arc::clone(&backend),
            pool: Pool::for_user_code("service-query").context(failed)?,
            responses: budget(Endpoint::Query),
        });

        let mut registry = Registry::default();
        backend.register_metrics(&mut registry);
        metrics.register(&mut registry);
        let scrape_pool = Pool::start("service-scrape", 1).context(failed)?;

        Ok(Self {
            leader: Leader::follow(backend.subscribe())?,
            drain: Stop::default(),
            stop: Stop::default(),
            readiness: Readiness::follow(&backend)?,
            backend,
            commands,
            id_limiter: RequestLimiter::new(REQUEST_LIMITS),
            query_limiter: RequestLimiter::new(REQUEST_LIMITS),
            watches: Watches::new(Arc::clone(&queries), metrics.clone()),
            queries,
            scrapes: Scrapes::new(registry, scrape_pool, budget(Endpoint::Metrics)),
        })
    }

    pub(super) async fn command(
        &self,
        request: &mut Request,
        grant: &Grant<'_>,
        line: &mut LogLine<'_>,
    ) -> Result<Response, Failure> {
        let id = request::request_id(request.headers())?;
        line.request_id = id;
        let command = grant.unless_revoked(request::body(request)).await?;
        self.check_contact()?;
        let format = command.format;
        let committed = self.commands.execute(grant.caller(), id, command).await?;
        line.index = committed.index;
        Ok(response::ok(format.media_type(), committed.response))
    }

    pub(super) async fn query(
        &self,
        request: &mut Request,
        grant: &Grant<'_>,
    ) -> Result<Response, Failure> {
        let watch = request::watch(request.uri())?;
        let query = grant.unless_revoked(request::body(request)).await?;
        self.check_contact()?;
        if let Some(watch) = watch {
            return self.watch(grant, query, watch).await;
        }
        let format = query.format;
        let query = self.query_limiter.admit(query)?;
        let answer = self.queries.answer(grant.caller(), query).await?;
        Ok(response::tagged(answer.digest, response::ok(format.media_type(), answer.content)))
    }

    async fn watch(
        &self,
        grant: &Grant<'_>,
        query: RequestBody,
        watch: Watch,
    ) -> Result<Response, Failure> {
        let format = query.format;
        let news = tokio::select! {
            () = self.stop.requested() => return Err(Failure::stopping()),
            // End the watch if this server is cut off from the cluster. The other servers may keep
            // changing the state, and the client can see those changes only if it moves to one of
            // those servers.
            () = self.leader.lost() => return Err(Failure::cut_off()),
            failure = grant.revoked() => return Err(failure),
            news = self.watches.watch(grant.caller(), query, watch) => news?,
        };
        let Some(answer) = news else {
            return Ok(response::tagged(watch.unless, StatusCode::NO_CONTENT));
        };
        Ok(response::tagged(answer.digest, response::ok(format.media_type(), answer.content)))
    }

    pub(super) async fn new_id(
        &self,
        request: &mut Request,
        grant: &Grant<'_>,
    ) -> Result<Response, Failure> {
        // This path needs no body, but some clients send `{}`. Read the body anyway, because the
        // connection cannot be reused otherwise.
        grant.unless_revoked(request::take_body(request)).await?;
        self.check_contact()?;
        let _permit = self.id_limiter.reserve(0)?;
        timeout(REQUEST_TIMEOUT, self.queries.catch_up())
            .await
            .map_err(|_| Failure::timed_out())??;
        let id = RequestId::at(self.cluster_time());
        Ok(response::ok(Format::Json.media_type(), format!("\"{id}\"")))
    }

    pub(super) fn cluster_time(&self) -> SystemTime {
        self.backend.cluster_time()
    }

    /// Starts asking clients to move to other servers, and announces to the cluster that this
    /// server will soon shut down.
    pub(super) fn begin_drain(&self) {
        self.drain.request();
        self.backend.announce_shutdown();
    }

    pub(super) fn ready(&self) -> Result<Response, Failure> {
        if self.drain.is_requested() {
            return Err(Failure::stopping());
        }
        if !self.readiness.is_ready(&*self.backend) || self.leader.is_cut_off() {
            // Do not reveal the cause. It may contain file names and addresses, and anyone can call
            // this path without a token.
            let detail = "this server is not ready; `raftctl ready` says why";
            return Err(Failure::new(Code::Unavailable, detail));
        }
        Ok(response::ok(PLAIN_TEXT, "ready\n"))
    }

    pub(super) fn live(&self) -> Result<Response, Failure> {
        if self.leader.has_replica_stopped() {
            return Err(Failure::stopping());
        }
        if !self.backend.is_live() {
            return Err(Failure::new(Code::Unavailable, "this server hangs; restart it"));
        }
        Ok(response::ok(PLAIN_TEXT, "live\n"))
    }

    pub(super) async fn metrics(&self) -> Result<Response, Failure> {
        Ok(response::ok(OPEN_METRICS, self.scrapes.scrape().await?))
    }

    /// Fails if this server is cut off from the cluster. The request could only time out here, so
    /// the client is better off trying another server at once.
    fn check_contact(&self) -> Result<(), Failure> {
        if self.leader.is_cut_off() {
            return Err(Failure::cut_off());
        }
        Ok(())
    }
}
