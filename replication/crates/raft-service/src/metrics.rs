//! The metrics of the HTTP layer. `replication/docs/operating/monitoring.md` lists them, and the
//! dashboard in `replication/docs/grafana.json` shows them.

use raft_replica::prometheus::prometheus_client::metrics::counter::Counter;
use raft_replica::prometheus::prometheus_client::metrics::family::Family;
use raft_replica::prometheus::prometheus_client::metrics::gauge::Gauge;
use raft_replica::prometheus::prometheus_client::metrics::histogram::{
    Histogram, exponential_buckets,
};
use raft_replica::prometheus::prometheus_client::registry::Registry;

type Label = (&'static str, &'static str);

/// The metrics of one server. All clones update the same underlying values.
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
    /// The time at which the certificate chain expires. A plain `Gauge` would be exported as 0 by a
    /// server without TLS, whereas a `Family` without labels is exported only once it has been set.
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

    pub(crate) fn responses(&self, path: &'static str, code: &'static str) -> Counter {
        self.responses.get_or_create_owned(&[("path", path), ("code", code)])
    }

    pub(crate) fn latency_seconds(&self, path: &'static str) -> Histogram {
        self.latencies.0.get_or_create_owned(&[("path", path)])
    }

    pub(crate) fn undelivered_bytes(&self, path: &'static str) -> Gauge {
        self.undelivered_bytes.get_or_create_owned(&[("path", path)])
    }

    pub(crate) fn count_disconnect(&self, reason: &'static str) {
        self.disconnects.get_or_create(&[("reason", reason)]).inc();
    }
}

impl Default for Latencies {
    /// Creates histograms whose bucket bounds double from about 0.5 ms up to 8 s. The last bound
    /// exceeds the request timeout of 5 s.
    fn default() -> Self {
        Self(Family::new_with_constructor(|| {
            Histogram::new(exponential_buckets(1.0 / 2_048.0, 2.0, 15))
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use raft_replica::prometheus::prometheus_client::encoding::text;

    use super::*;

    /// The table of the metrics, and the alert rules.
    const PAGE: &str = include_str!("../../../docs/operating/monitoring.md");

    /// Returns a scrape with a series for each metric.
    fn scrape() -> String {
        let metrics = Metrics::default();
        metrics.responses("/v1/query", "ok").inc();
        metrics.latency_seconds("/v1/query").observe(0.0);
        metrics.undelivered_bytes("/v1/query").set(0);
        metrics.count_disconnect("idle");
        metrics.certificate_expiry.get_or_create(&[]).set(0);
        metrics.reload_failed.get_or_create(&[("file", "tokens")]).set(0);
        let mut registry = Registry::default();
        metrics.register(&mut registry);
        let mut scrape = String::new();
        text::encode(&mut scrape, &registry).unwrap();
        scrape
    }

    /// Returns the names of the metrics in a text. A histogram consists of three series with one
    /// name.
    fn names(text: &str) -> BTreeSet<&str> {
        let mut names = BTreeSet::new();
        // The comments of a scrape name each counter without its `_total`.
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let is_separator = |letter: char| !letter.is_ascii_lowercase() && letter != '_';
        let words = lines.flat_map(|line| line.split(is_separator));
        for word in words.filter(|word| word.starts_with("raft_service_")) {
            let suffixes = ["_bucket", "_sum", "_count"];
            let histogram = suffixes.iter().find_map(|suffix| word.strip_suffix(suffix));
            names.insert(histogram.unwrap_or(word));
        }
        names
    }

    #[test]
    fn the_book_and_the_dashboard_name_every_metric_and_no_others() {
        let scrape = scrape();
        assert_eq!(names(PAGE), names(&scrape));
        assert_eq!(names(include_str!("../../../docs/grafana.json")), names(&scrape));
    }

    #[test]
    fn the_alert_rules_count_each_code_with_a_status_of_500_or_more() {
        let rows = include_str!("../../../docs/calling/http.md")
            .lines()
            .filter(|line| line.starts_with("| 5"));
        let documented =
            rows.filter_map(|row| row.split(" | ").nth(1)?.strip_prefix('`')?.strip_suffix('`'));
        let (_, rule) = PAGE.split_once("code=~\"").unwrap();
        let (errors, _) = rule.split_once('"').unwrap();
        // An overload raises a separate alert.
        let counted: BTreeSet<_> = errors.split('|').chain(["busy"]).collect();
        assert_eq!(counted, documented.collect());
    }
}
