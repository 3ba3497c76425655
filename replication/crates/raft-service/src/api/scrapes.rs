//! Serves the requests for `/metrics`, which Prometheus calls scrapes. A dedicated thread collects
//! the metrics, and scrapes that wait at the same time share one result.

use std::sync::Arc;

use parking_lot::Mutex;
use raft_replica::prometheus::prometheus_client::encoding::text;
use raft_replica::prometheus::prometheus_client::registry::Registry;
use tokio::time::{Instant, timeout};

use super::request_limiter::REQUEST_TIMEOUT;
use super::response_budget::{Content, ResponseBudget};
use crate::failure::{Code, Failure};
use crate::pool::Pool;

/// Serves scrapes with a thread and a response budget that no other requests use, because the
/// metrics matter most when the server is overloaded.
pub(super) struct Scrapes {
    pool: Pool,
    collector: Arc<Mutex<Collector>>,
}

struct Collector {
    registry: Registry,
    responses: ResponseBudget,
    latest: Option<Collected>,
}

struct Collected {
    finished: Instant,
    content: Content,
}

impl Scrapes {
    pub(super) fn new(registry: Registry, pool: Pool, responses: ResponseBudget) -> Self {
        let collector = Collector { registry, responses, latest: None };
        Self { pool, collector: Arc::new(Mutex::new(collector)) }
    }

    /// Returns the metrics in the text format of OpenMetrics.
    pub(super) async fn scrape(&self) -> Result<Content, Failure> {
        let arrival = Instant::now();
        let collector = Arc::clone(&self.collector);
        let task = self.pool.spawn(async move { collector.lock().collect(arrival) });
        timeout(REQUEST_TIMEOUT, task).await.map_err(|_| Failure::timed_out())?
    }
}

impl Collector {
    /// Returns the metrics for a request that arrived at `arrival`. Reuses the latest result if it
    /// was completed after that time, and collects the metrics again otherwise.
    fn collect(&mut self, arrival: Instant) -> Result<Content, Failure> {
        if let Some(latest) = self.latest.as_ref().filter(|latest| latest.finished > arrival) {
            return Ok(latest.content.clone());
        }
        self.latest = None;
        let mut metrics = String::new();
        text::encode(&mut metrics, &self.registry)
            .map_err(|_| Failure::new(Code::InvalidResponse, "cannot encode the metrics"))?;
        let content = self.responses.try_store(metrics.into_bytes())?;
        self.latest = Some(Collected { finished: Instant::now(), content: content.clone() });
        Ok(content)
    }
}
