//! Exports metrics to Prometheus. This module needs the feature `prometheus`.
//!
//! [`serve`] starts a small HTTP server for them. An application that already serves metrics of its
//! own [registers](register) those of the replica:
//!
//! ```no_run
//! # use raft_replica::{Replica, StateMachine};
//! # fn example<M: StateMachine>(replica: &Replica<M>) -> std::io::Result<()> {
//! let metrics = raft_replica::prometheus::serve("127.0.0.1:9101", replica)?;
//! println!("metrics are at http://{}/metrics", metrics.address());
//! # Ok(())
//! # }
//! ```
//!
//! The names of the metrics begin with `raft_replica_`. Those of the connections with the other
//! servers begin with `raft_cluster_`: see [`raft_cluster::prometheus`]. `operating/monitoring.md`
//! in the book lists the metrics, and provides alert rules.

mod endpoint;

use std::collections::BTreeSet;
use std::net::ToSocketAddrs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs, io};

pub use raft_cluster::prometheus::prometheus_client;
use raft_cluster::prometheus::prometheus_client::collector;
use raft_cluster::prometheus::prometheus_client::encoding::DescriptorEncoder;
use raft_cluster::prometheus::prometheus_client::metrics::MetricType;
use raft_cluster::prometheus::prometheus_client::registry::Registry;

pub use self::endpoint::Endpoint;
use crate::machine::StateMachine;
use crate::replica::{Replica, Running};
use crate::runtime::Shared;
use crate::status::{Condition, ConditionKind, Role, Status};

/// How long a scrape waits for the engine thread. That thread can hang, for example if a `tracing`
/// subscriber blocks.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves the metrics of a replica and of its connections to Prometheus, at
/// `http://ADDRESS/metrics`, until the returned [`Endpoint`] is dropped. The path `/live` is for
/// liveness checks, and reports [`Replica::is_live`] at once.
///
/// Slow and idle clients do not delay a scrape, and concurrent scrapes share one collection. A
/// connection lasts ten seconds at most. If more than 64 are open, the endpoint closes the oldest
/// one of the address with the most connections.
///
/// There is no encryption and no authentication: bind to an address that only Prometheus can reach.
///
/// # Errors
///
/// If the address is invalid or in use, or if a thread cannot be started.
pub fn serve<M: StateMachine>(
    address: impl ToSocketAddrs,
    replica: &Replica<M>,
) -> io::Result<Endpoint> {
    let mut registry = Registry::default();
    register(&mut registry, replica);
    let shared = Arc::clone(&replica.running().shared);
    endpoint::serve(address, registry, move || shared.is_live())
}

/// Adds the metrics of a replica and of its connections to a registry. Add one replica per
/// registry: two would export the same series.
///
/// A scrape never waits for other servers. Instead, the replica asks the members for their state
/// about once per second from now on, and exports the most recent failure tolerance.
pub fn register<M: StateMachine>(registry: &mut Registry, replica: &Replica<M>) {
    register_running(registry, replica.running());
}

fn register_running(registry: &mut Registry, replica: &Running) {
    let monitor = replica.monitor.clone();
    let directory = replica.directory.clone();
    let shared = Arc::clone(&replica.shared);
    shared.failure_tolerance.start_measuring();
    for (name, help, times) in [
        ("sync", "Time to write a batch of the log to the disk", &shared.sync_times),
        ("response", "Time from a proposal to its response", &shared.response_times),
    ] {
        registry.register(format!("raft_replica_{name}_seconds"), help, times.seconds.clone());
    }
    registry.register_collector(Box::new(raft_cluster::prometheus::Collector::new(monitor)));
    registry.register_collector(Box::new(Collector { shared, directory }));
}

#[derive(Debug)]
struct Collector {
    shared: Arc<Shared>,
    directory: PathBuf,
}

type Samples = Vec<(Vec<(&'static str, String)>, f64)>;

/// The name, the description and the samples of a gauge.
type Gauge = (&'static str, &'static str, Samples);

impl collector::Collector for Collector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for (name, help, samples) in self.collect() {
            let name = format!("raft_replica_{name}");
            let mut metric = encoder.encode_descriptor(&name, help, None, MetricType::Gauge)?;
            for (labels, value) in samples {
                metric.encode_family(&labels)?.encode_gauge(&value)?;
            }
        }
        Ok(())
    }
}

impl Collector {
    fn collect(&self) -> Vec<Gauge> {
        let Some(status) = self.shared.status_within(STATUS_TIMEOUT) else {
            // The server cannot serve, and nothing else is known about it.
            let problem = Condition::problem(ConditionKind::NoProgress, "the engine thread hangs");
            return vec![conditions(&[problem])];
        };
        let tolerance = match status.role {
            Role::Stopped => 0,
            _ => self.shared.failure_tolerance.get(),
        };
        gauges(&status, tolerance, disk_usage(&self.directory))
    }
}

fn gauges(status: &Status, tolerance: usize, disk: Samples) -> Vec<Gauge> {
    let one = |value: u64| vec![(Vec::new(), value as f64)];
    let role =
        |role: Role| (vec![("role", role.to_string())], f64::from(u8::from(status.role == role)));
    let peers = status.peers.iter();
    let durable = peers.map(|peer| (vec![("peer", peer.pid.to_string())], peer.durable.0 as f64));
    let free = status.free_bytes.map_or_else(Vec::new, one);
    let leader = status.leader.map_or(-1.0, |pid| f64::from(pid.as_u32()));
    vec![
        ("role", "1 for the role of the server, 0 for the others.", ROLES.map(role).into()),
        ("leader", "The pid of the leader, or -1.", vec![(Vec::new(), leader)]),
        ("failure_tolerance", "How many more voters may fail.", one(tolerance as u64)),
        ("term", "The number of the term. Each election begins one.", one(status.term)),
        ("committed_index", "The last committed entry.", one(status.committed.0)),
        ("applied_index", "The last applied entry.", one(status.applied.0)),
        ("snapshot_index", "The last entry that the snapshot has.", one(status.snapshot.0)),
        ("peer_durable_index", "The last entry on the disk of a peer.", durable.collect()),
        ("pending_commands", "Commands that are not committed.", one(status.pending as u64)),
        conditions(&status.conditions),
        ("disk_bytes", "Size of the files in the data directory.", disk),
        ("disk_free_bytes", "Free space on the disk of the data directory.", free),
    ]
}

/// Returns a series for each condition and each server that it is about.
fn conditions(conditions: &[Condition]) -> Gauge {
    // Conditions that differ only in their messages share a series.
    let mut series = BTreeSet::new();
    for Condition { kind, severity, servers, .. } in conditions {
        let labels = vec![("kind", kind.to_string()), ("severity", severity.to_string())];
        for pid in servers {
            let mut labels = labels.clone();
            labels.push(("server", pid.to_string()));
            series.insert(labels);
        }
        if servers.is_empty() {
            series.insert(labels);
        }
    }
    let samples = series.into_iter().map(|labels| (labels, 1.0)).collect();
    ("condition", "1 for each current condition.", samples)
}

const ROLES: [Role; 6] =
    [Role::Joining, Role::Learner, Role::Follower, Role::Candidate, Role::Leader, Role::Stopped];

/// Returns how many bytes the log and the snapshots take.
fn disk_usage(directory: &Path) -> Samples {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut log = 0;
    let mut snapshots = 0;
    for file in files {
        // A file may have been deleted meanwhile.
        let size = file.metadata().map_or(0, |metadata| metadata.len());
        match file.path().extension().and_then(|extension| extension.to_str()) {
            Some("log") => log += size,
            Some("snapshot" | "new" | "incoming") => snapshots += size,
            _ => {}
        }
    }
    [("log", log), ("snapshots", snapshots)]
        .map(|(content, size)| (vec![("content", content.to_owned())], size as f64))
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first cell of each row in the runbook's table of conditions.
    fn kinds_in_runbook() -> Vec<String> {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operating/conditions.md");
        let runbook = fs::read_to_string(path).unwrap();
        let (_, section) = runbook.split_once("\n## Conditions\n").unwrap();
        let rows = section.lines().filter_map(|line| line.strip_prefix("| `"));
        rows.map(|row| row.split_once('`').unwrap().0.to_owned()).collect()
    }

    #[test]
    fn each_kind_of_condition_has_one_label_and_one_row_in_the_runbook() {
        let all = ConditionKind::ALL.iter().map(|kind| Condition::warning(*kind, ""));
        let (.., samples) = conditions(&Vec::from_iter(all));
        let labels: Vec<String> = samples.iter().map(|(labels, _)| labels[0].1.clone()).collect();
        assert_eq!(labels.len(), ConditionKind::ALL.len());

        let mut rows = kinds_in_runbook();
        rows.sort();
        assert_eq!(labels, rows);
    }

    #[test]
    fn a_condition_has_one_series_for_each_server_that_it_is_about() {
        let servers = [2, 3].map(raft_cluster::Pid::new);
        let both = Condition::warning(ConditionKind::NoSpace, "both").about(servers);
        let second = Condition::warning(ConditionKind::NoSpace, "second").about([servers[1]]);
        let (.., samples) = conditions(&[both, second]);
        let labels: Vec<_> = samples.iter().map(|(labels, _)| labels[2].clone()).collect();
        assert_eq!(labels, [("server", "2".to_owned()), ("server", "3".to_owned())]);
    }
}
