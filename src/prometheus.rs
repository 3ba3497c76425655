//! Exports the statistics of a server to Prometheus. This module needs the feature `prometheus`.
//!
//! Add a [`Collector`] to a registry of [`prometheus_client`], and serve that registry with any
//! HTTP server. Each time the registry is encoded, the collector reads the current statistics:
//!
//! ```
//! use raft_cluster::prometheus::Collector;
//! use raft_cluster::prometheus::prometheus_client::encoding::text;
//! use raft_cluster::prometheus::prometheus_client::registry::Registry;
//! use raft_cluster::{Config, Pid, Server};
//!
//! let config = Config::local(1);
//! let (mailbox, server) = Server::start(&config, Pid::new(1))?;
//! let mut registry = Registry::default();
//! registry.register_collector(Box::new(Collector::new(server.monitor())));
//! let mut response = String::new();
//! text::encode(&mut response, &registry)?;
//! assert!(response.contains("raft_cluster_no_such_peer_messages_total 0"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The names of all metrics begin with `raft_cluster_`. The metrics of a peer carry the label
//! `peer`, its pid, and disappear when the peer is removed from the configuration. The series for
//! `last_heard` and `rtt` are absent until there is a measurement. `monitoring.md` in the book
//! lists the metrics, along with alert rules. The example `metrics` has a complete HTTP server.

// We use `prometheus_client` because the Prometheus project maintains it, its collectors can export
// counters that are kept elsewhere, and it needs no global registry.
pub use prometheus_client;

mod metrics;

use std::fmt;

use prometheus_client::collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use crate::id::Pid;
use crate::server::Monitor;
use crate::stats::Stats;
use metrics::{Labels, METRICS, Metric};

/// Adds the statistics of one server to a registry.
///
/// Register one collector per registry: two would export the same series.
#[derive(Clone, Debug)]
pub struct Collector {
    monitor: Monitor,
}

impl Collector {
    /// Creates a collector for the server that `monitor` observes. The collector keeps working
    /// after the server ends.
    pub fn new(monitor: Monitor) -> Self {
        Self { monitor }
    }
}

impl collector::Collector for Collector {
    fn encode(&self, encoder: DescriptorEncoder) -> fmt::Result {
        encode(encoder, self.monitor.pid(), &self.monitor.stats())
    }
}

fn encode(mut encoder: DescriptorEncoder<'_>, pid: Pid, stats: &Stats) -> fmt::Result {
    let name = "raft_cluster_server";
    let help = "The server that is scraped.";
    let labels = [("pid", pid.to_string()), ("version", env!("CARGO_PKG_VERSION").to_owned())];
    encoder.encode_descriptor(name, help, None, MetricType::Info)?.encode_info(&labels)?;
    for Metric { name, help, kind, samples } in METRICS {
        let name = format!("raft_cluster_{name}");
        let mut metric = encoder.encode_descriptor(&name, help, None, *kind)?;
        for (labels, value) in samples(stats) {
            let mut sample = metric.encode_family(&labels)?;
            match kind {
                MetricType::Counter => sample.encode_counter::<Labels, _, u64>(&value, None)?,
                _ => sample.encode_gauge(&value)?,
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
