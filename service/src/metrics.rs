//! The metrics of the HTTP layer. The README lists them.

use raft_replica::prometheus::prometheus_client::metrics::counter::Counter;
use raft_replica::prometheus::prometheus_client::metrics::family::Family;
use raft_replica::prometheus::prometheus_client::metrics::gauge::Gauge;
use raft_replica::prometheus::prometheus_client::registry::Registry;

type Label = (&'static str, &'static str);

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metrics {
    pub responses: Family<[Label; 2], Counter>,
    pub connections: Gauge,
    pub disconnects: Family<[Label; 1], Counter>,
    pub watchers: Gauge,
    pub watch_evaluations: Counter,
}

impl Metrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("raft_service");
        let metrics = self.clone();
        registry.register("responses", "Responses, by path and code", metrics.responses);
        registry.register("connections", "Open connections of clients", metrics.connections);
        registry.register("disconnects", "Connections closed by a limit", metrics.disconnects);
        registry.register("watchers", "Requests that wait for another answer", metrics.watchers);
        registry.register(
            "watch_evaluations",
            "Queries evaluated for watchers",
            metrics.watch_evaluations,
        );
    }
}
