//! Answers the requests of each path.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use raft_replica::RequestId;
use raft_replica::prometheus::prometheus_client::encoding::text;
use raft_replica::prometheus::prometheus_client::registry::Registry;
use tokio::time::timeout;

use super::admission::{Admission, Admitted, Limits, REQUEST_TIMEOUT};
use super::coalesced::Coalesced;
use super::leader::Leader;
use super::outbox::{Content, Outbox};
use super::pool::Pool;
use super::queries::Queries;
use super::watches::Watches;
use super::{request, response};
use crate::backend::Backend;
use crate::error::{Context, Error};
use crate::failure::{Applied, Code, Failure};
use crate::format::Format;
use crate::metrics::Metrics;
use crate::stop::Stop;

/// How many commands may wait, and how many plain queries.
const LIMITS: Limits = Limits { small_requests: 8_192, large_bytes: 32 << 20 };

const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Commands share no limit with queries, so that readers cannot take the places of writers.
pub(super) struct Handlers {
    pub leader: Leader,
    pub stop: Stop,
    backend: Arc<dyn Backend>,
    command_admission: Admission,
    command_outbox: Arc<Outbox>,
    /// Commands have threads of their own, since queries block while the state changes.
    command_pool: Pool,
    query_admission: Admission,
    queries: Arc<Queries>,
    watches: Watches,
    readiness: Coalesced<bool>,
    registry: Arc<Registry>,
    scrape: Coalesced<Option<bytes::Bytes>>,
}

impl Handlers {
    pub(super) fn start(backend: Arc<dyn Backend>, metrics: &Metrics) -> Result<Self, Error> {
        let mut registry = Registry::default();
        backend.register_metrics(&mut registry);
        metrics.register(&mut registry);
        let queries = Arc::new(Queries {
            backend: Arc::clone(&backend),
            pool: Pool::start("service-query").context("cannot start a thread")?,
            outbox: Arc::new(Outbox::new()),
        });
        Ok(Self {
            leader: Leader::follow(backend.events())?,
            stop: Stop::default(),
            backend,
            command_admission: Admission::new(LIMITS),
            command_outbox: Arc::new(Outbox::new()),
            command_pool: Pool::start("service-command").context("cannot start a thread")?,
            query_admission: Admission::new(LIMITS),
            watches: Watches::new(Arc::clone(&queries), metrics.clone()),
            queries,
            readiness: Coalesced::default(),
            registry: Arc::new(registry),
            scrape: Coalesced::default(),
        })
    }

    pub(super) async fn command(&self, request: Request) -> Result<Response, Failure> {
        let id = request::request_id(request.headers())?;
        let command = request::payload(request).await?;
        let format = command.format;
        let command = self.command_admission.admit(command)?;
        let outbox = Arc::clone(&self.command_outbox);
        let execution = execute(Arc::clone(&self.backend), outbox, id, command);
        let content = timeout(REQUEST_TIMEOUT, self.command_pool.spawn(execution)).await;
        let content = content.map_err(|_| Failure::timed_out().applied(Applied::Unknown))??;
        Ok(response::ok(format.media_type(), content))
    }

    pub(super) async fn query(&self, request: Request) -> Result<Response, Failure> {
        let watch = request::watch(request.uri())?;
        let query = request::payload(request).await?;
        let format = query.format;
        let answer = match watch {
            None => self.queries.answer(self.query_admission.admit(query)?).await?,
            Some(watch) => {
                let news = tokio::select! {
                    () = self.stop.requested() => return Err(Failure::stopping()),
                    news = self.watches.watch(query, watch) => news?,
                };
                let Some(answer) = news else {
                    return Ok(response::tagged(watch.unless, StatusCode::NO_CONTENT));
                };
                answer
            }
        };
        Ok(response::tagged(answer.digest, response::ok(format.media_type(), answer.content)))
    }

    pub(super) async fn new_id(&self) -> Result<Response, Failure> {
        let _place = self.command_admission.reserve(0)?;
        let time = timeout(REQUEST_TIMEOUT, self.backend.cluster_time()?).await;
        // Another attempt is harmless, whatever has happened to this one.
        let Ok(Ok(time)) = time else {
            return Err(Failure::timed_out());
        };
        let id = RequestId::at(time);
        Ok(response::ok(Format::Json.media_type(), format!("\"{id}\"")))
    }

    pub(super) async fn ready(&self) -> Result<Response, Failure> {
        if self.stop.is_requested() {
            return Err(Failure::stopping());
        }
        let backend = Arc::clone(&self.backend);
        if !self.readiness.get(move || backend.is_ready()).await? {
            // The cause may name files and addresses, and the client has shown no token.
            let detail = "this server is not ready; `raftctl ready` says why";
            return Err(Failure::new(Code::Unavailable, detail));
        }
        Ok(response::ok(PLAIN_TEXT, "ready\n"))
    }

    pub(super) fn live(&self) -> Result<Response, Failure> {
        if self.leader.has_replica_stopped() {
            return Err(Failure::stopping());
        }
        Ok(response::ok(PLAIN_TEXT, "live\n"))
    }

    pub(super) async fn metrics(&self) -> Result<Response, Failure> {
        let registry = Arc::clone(&self.registry);
        let scrape = move || {
            let mut metrics = String::new();
            text::encode(&mut metrics, &registry).is_ok().then(|| metrics.into())
        };
        let Some(metrics) = self.scrape.get(scrape).await? else {
            return Err(Failure::new(Code::InvalidResponse, "cannot encode the metrics"));
        };
        Ok(response::ok(OPEN_METRICS, metrics))
    }
}

/// Runs a command. This runs the user's code.
async fn execute(
    backend: Arc<dyn Backend>,
    outbox: Arc<Outbox>,
    id: Option<RequestId>,
    command: Admitted,
) -> Result<Content, Failure> {
    let response = backend.submit(id, &command.payload)?.await?;
    outbox.store(response).map_err(|failure| failure.applied(Applied::Yes))
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use bytes::Bytes;
    use crossbeam_channel::Receiver;
    use raft_replica::{Event, Pending};

    use super::*;
    use crate::backend::{Evaluation, Submitted};
    use crate::format::Payload;

    const RESPONSE_BYTES: usize = 1 << 20;

    /// Applies each command at once, with a large response. A command needs no other method.
    struct LargeResponses;

    impl Backend for LargeResponses {
        fn submit(&self, _: Option<RequestId>, _: &Payload) -> Result<Submitted, Failure> {
            Ok(Box::pin(async { Ok(vec![0; RESPONSE_BYTES]) }))
        }

        fn evaluate(&self, _: &Payload) -> Result<Evaluation, Failure> {
            unreachable!()
        }

        fn is_ready(&self) -> bool {
            unreachable!()
        }

        fn barrier(&self) -> Pending<()> {
            unreachable!()
        }

        fn applied_index(&self) -> u64 {
            unreachable!()
        }

        fn changed_since(&self, _: u64) -> Pending<()> {
            unreachable!()
        }

        fn cluster_time(&self) -> Result<Pending<SystemTime>, Failure> {
            unreachable!()
        }

        fn events(&self) -> Receiver<Event> {
            unreachable!()
        }

        fn register_metrics(&self, _: &mut Registry) {
            unreachable!()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_command_whose_response_finds_no_room_is_reported_as_applied() {
        let outbox = Arc::new(Outbox::new());
        let mut unread = Vec::new();
        while let Ok(content) = outbox.store(vec![0; RESPONSE_BYTES]) {
            unread.push(content);
        }
        let payload = Payload { format: Format::Json, bytes: Bytes::new() };
        let command = Admission::new(LIMITS).admit(payload).unwrap();

        let failure = execute(Arc::new(LargeResponses), outbox, None, command).await.unwrap_err();
        assert_eq!(failure.code, Code::Busy);
        assert_eq!(failure.applied, Applied::Yes);
    }
}
