//! The metrics of the HTTP layer. The README lists them.

use std::time::Duration;

use raft_replica::prometheus::prometheus_client::metrics::counter::Counter;
use raft_replica::prometheus::prometheus_client::metrics::family::Family;
use raft_replica::prometheus::prometheus_client::metrics::gauge::Gauge;
use raft_replica::prometheus::prometheus_client::metrics::histogram::{
    Histogram, exponential_buckets,
};
use raft_replica::prometheus::prometheus_client::registry::Registry;

type Label = (&'static str, &'static str);

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metrics {
    responses: Family<[Label; 2], Counter>,
    latencies: Latencies,
    undelivered_bytes: Family<[Label; 1], Gauge>,
    disconnects: Family<[Label; 1], Counter>,
    pub connections: Gauge,
    pub handshake_failures: Counter,
    pub watchers: Gauge,
    pub watch_evaluations: Counter,
    /// This is a family without labels, so that a server without TLS has no such series.
    pub certificate_expiry: Family<[Label; 0], Gauge>,
    pub reload_failed: Family<[Label; 1], Gauge>,
}

#[derive(Clone, Debug)]
struct Latencies(Family<[Label; 1], Histogram>);

impl Metrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("raft_service");
        let metrics = self.clone();
        registry.register("responses", "Responses, by path and code", metrics.responses);
        registry.register(
            "request_seconds",
            "Time from the headers of a request to those of its response",
            metrics.latencies.0,
        );
        registry.register(
            "undelivered_bytes",
            "Size of the large responses that clients have not read yet",
            metrics.undelivered_bytes,
        );
        registry.register("connections", "Open connections of clients", metrics.connections);
        registry.register("disconnects", "Connections closed by a limit", metrics.disconnects);
        registry.register(
            "handshake_failures",
            "TLS handshakes that have failed",
            metrics.handshake_failures,
        );
        registry.register("watchers", "Requests that wait for another answer", metrics.watchers);
        registry.register(
            "watch_evaluations",
            "Queries evaluated for watchers",
            metrics.watch_evaluations,
        );
        registry.register(
            "certificate_expiry_timestamp_seconds",
            "When the first certificate of the chain in use expires",
            metrics.certificate_expiry,
        );
        registry.register(
            "reload_failed",
            "Whether a file was refused, so that its previous version is in use",
            metrics.reload_failed,
        );
    }

    pub(crate) fn count_response(&self, path: &'static str, code: &'static str) {
        self.responses.get_or_create(&[("path", path), ("code", code)]).inc();
    }

    pub(crate) fn observe_latency(&self, path: &'static str, latency: Duration) {
        self.latencies.0.get_or_create(&[("path", path)]).observe(latency.as_secs_f64());
    }

    pub(crate) fn undelivered_bytes(&self, path: &'static str) -> Gauge {
        self.undelivered_bytes.get_or_create_owned(&[("path", path)])
    }

    pub(crate) fn count_disconnect(&self, reason: &'static str) {
        self.disconnects.get_or_create(&[("reason", reason)]).inc();
    }
}

impl Default for Latencies {
    /// The buckets double from about 0.5 ms to 8 s, which is beyond the timeout of a request.
    fn default() -> Self {
        Self(Family::new_with_constructor(|| {
            Histogram::new(exponential_buckets(1.0 / 2_048.0, 2.0, 15))
        }))
    }
}
