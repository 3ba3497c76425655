//! The metrics match their documentation.

use std::collections::BTreeSet;

use raft_replica::Pid;
use raft_replica::prometheus::{self, prometheus_client};

use crate::support::{Cluster, config, wait_for_status};

/// Returns the names of the metrics in a text. A histogram has three series with one name.
fn metrics(text: &str) -> BTreeSet<&str> {
    let starts = text.match_indices("raft_replica_").map(|(start, _)| &text[start..]);
    let is_part = |letter: char| letter.is_ascii_lowercase() || letter == '_';
    let names = starts.map(|text| text.split(|letter| !is_part(letter)).next().unwrap());
    let series = ["_bucket", "_sum", "_count"];
    names.map(|name| series.iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name)).collect()
}

#[test]
fn the_metrics_are_documented_and_on_the_dashboard() {
    let cluster = Cluster::new(1);
    let server = cluster.start(1).unwrap();
    server.propose(&vec![1]).unwrap();
    let unfinished = cluster.data(1).join("0000000000000001-9-1-100.incoming");
    std::fs::write(unfinished, [0; 42]).unwrap();
    let mut registry = prometheus_client::registry::Registry::default();
    prometheus::register(&mut registry, &server);
    // The server measures a response after it wakes the caller.
    wait_for_status(&server, |_| export(&registry).contains("response_seconds_count 1"));
    let exported = export(&registry);
    for line in [
        "raft_replica_role{role=\"leader\"} 1",
        "raft_replica_disk_bytes{content=\"snapshots\"} 42",
        "raft_cluster_server_info{pid=\"1\"",
    ] {
        assert!(exported.contains(line), "{line} is missing: {exported}");
    }
    assert!(!exported.contains("raft_replica_sync_seconds_count 0"), "{exported}");
    assert!(!exported.contains("raft_replica_disk_bytes{content=\"log\"} 0"), "{exported}");
    let documentation = include_str!("../../../../docs/operating/monitoring.md");
    assert_eq!(metrics(documentation), metrics(&exported));
    assert_eq!(metrics(include_str!("../../../../docs/grafana.json")), metrics(&exported));
}

#[test]
fn the_metrics_tell_leader_0_from_no_leader_and_have_the_failure_tolerance() {
    let cluster = Cluster::new(3);
    let config = config(&cluster.site, 0..3);
    let server = cluster.start_with(&config, 0).unwrap();
    let mut registry = prometheus_client::registry::Registry::default();
    prometheus::register(&mut registry, &server);
    let exports = |line| export(&registry).contains(line);
    assert!(exports("raft_replica_leader -1") && exports("raft_replica_failure_tolerance 0"));
    let others = [1, 2].map(|pid| cluster.start_with(&config, pid).unwrap());
    wait_for_status(&server, |_| exports("raft_replica_failure_tolerance 1"));
    // An election may follow the transfer.
    wait_for_status(&server, |_| {
        server.transfer_leadership(Pid::new(0)).unwrap();
        exports("raft_replica_leader 0")
    });
    drop(others);
    let no_quorum = r#"raft_replica_condition{kind="no_quorum",severity="problem",server="2"} 1"#;
    wait_for_status(&server, |_| exports(no_quorum));
    wait_for_status(&server, |_| exports("raft_replica_failure_tolerance 0"));
}

fn export(registry: &prometheus_client::registry::Registry) -> String {
    let mut text = String::new();
    prometheus_client::encoding::prometheus_text::encode(&mut text, registry).unwrap();
    text
}
