//! Each alert fires for its fault, and stays quiet in a similar situation that is harmless.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{rules, test_rules};

/// Series in the notation of `promtool`, each followed by `: ` and its values. There is one value
/// per minute, so `1x20` is a constant, and `0+60x20` grows by one per second. A series belongs to
/// the job `shop` and the instance `a`, unless it names others.
type Situation = &'static [&'static str];

/// The time at which the alerts are checked.
const END: &str = "20m";

struct Case {
    alert: &'static str,
    fires: Situation,
    quiet: Situation,
}

const SERVERS: &[Case] = &[
    // All scrapes fail. A job that never scraped a cluster raises no alert.
    Case {
        alert: "RaftClusterAllServersDown",
        fires: &["up{}: 1x5 0x14", "raft_cluster_server_info{}: 1x5 stale"],
        quiet: &["up{}: 0x20"],
    },
    // All targets disappear, while another cluster is healthy. One remaining server is enough.
    Case {
        alert: "RaftClusterAllServersDown",
        fires: &[
            "up{}: 1x5 stale",
            "raft_cluster_server_info{}: 1x5 stale",
            "raft_cluster_server_info{job='other'}: 1x20",
        ],
        quiet: &[
            "raft_cluster_server_info{}: 1x5 stale",
            "raft_cluster_server_info{instance='b'}: 1x20",
        ],
    },
    // A quick restart raises no alert.
    Case {
        alert: "RaftClusterServerDown",
        fires: &["up{}: 0x20", "raft_cluster_server_info{instance='b'}: 1x20"],
        quiet: &[
            "up{}: 1x18 0 0",
            "up{job='other'}: 0x20",
            "raft_cluster_server_info{instance='b'}: 1x20",
        ],
    },
];

const PEERS: &[Case] = &[
    Case {
        alert: "RaftClusterPeerDown",
        fires: &["raft_cluster_peer_state{state='down'}: 1x20"],
        quiet: &["raft_cluster_peer_state{state='down'}: 0x19 1"],
    },
    Case {
        alert: "RaftClusterPeerNeverHeard",
        fires: &["raft_cluster_peer_state{state='awaited'}: 1x20"],
        quiet: &["raft_cluster_peer_state{state='awaited'}: _x15 1x5"],
    },
    Case {
        alert: "RaftClusterPeerOneWay",
        fires: &["raft_cluster_peer_state{state='one-way'}: 1x20"],
        quiet: &["raft_cluster_peer_state{state='one-way'}: 0x19 1"],
    },
    Case {
        alert: "RaftClusterPeerStalled",
        fires: &["raft_cluster_peer_blocked_seconds_total{}: 0+50x20"],
        quiet: &["raft_cluster_peer_blocked_seconds_total{}: 0+10x20"],
    },
    Case {
        alert: "RaftClusterPeerUnacknowledged",
        fires: &[
            "raft_cluster_peer_oldest_unacknowledged_seconds{peer='2'}: 0+60x20",
            "raft_cluster_peer_state{peer='2',state='up'}: 1x20",
        ],
        quiet: &[
            "raft_cluster_peer_oldest_unacknowledged_seconds{peer='2'}: 0+60x20",
            "raft_cluster_peer_state{peer='2',state='up'}: 0x20",
        ],
    },
    Case {
        alert: "RaftClusterWindowFull",
        fires: &[
            "raft_cluster_peer_window_bytes{}: 95x20",
            "raft_cluster_peer_window_limit_bytes{}: 100x20",
        ],
        quiet: &[
            "raft_cluster_peer_window_bytes{}: 80x20",
            "raft_cluster_peer_window_limit_bytes{}: 100x20",
        ],
    },
    Case {
        alert: "RaftClusterRejected",
        fires: &["raft_cluster_rejected_total{}: 0x15 1x4"],
        quiet: &["raft_cluster_rejected_total{}: 0 1x19"],
    },
    Case {
        alert: "RaftClusterUndeliverable",
        fires: &["raft_cluster_peer_dropped_messages_total{}: 0x15 1x4"],
        quiet: &["raft_cluster_peer_dropped_messages_total{}: 0 1x19"],
    },
    Case {
        alert: "RaftClusterCulprit",
        fires: &[
            "raft_cluster_server_info{pid='1'}: 1x20",
            "raft_cluster_peer_state{peer='2',state='down'}: 1x20",
        ],
        quiet: &[
            "raft_cluster_server_info{pid='1'}: 1x20",
            "raft_cluster_peer_state{peer='2',state='up'}: 1x20",
        ],
    },
];

const REPLICAS: &[Case] = &[
    Case {
        alert: "RaftReplicaNoProgress",
        fires: &["raft_replica_condition{kind='no_leader',severity='problem'}: _x16 1x4"],
        quiet: &["raft_replica_condition{kind='no_leader',severity='problem'}: _x20 1"],
    },
    Case {
        alert: "RaftReplicaWarning",
        fires: &["raft_replica_condition{kind='log_full',severity='warning'}: 1x20"],
        quiet: &["raft_replica_condition{kind='missing_voters',severity='notice'}: 1x20"],
    },
    Case {
        alert: "RaftReplicaNoFailureTolerance",
        fires: &["raft_replica_failure_tolerance{}: 0x20"],
        quiet: &[
            "raft_replica_failure_tolerance{}: 0x20",
            "raft_replica_failure_tolerance{instance='b'}: 1x20",
        ],
    },
    Case {
        alert: "RaftReplicaDiverged",
        fires: &["raft_replica_condition{kind='diverged',severity='problem'}: _x20 1"],
        quiet: &["raft_replica_condition{kind='diverged',severity='warning'}: 1x20"],
    },
    Case {
        alert: "RaftReplicaWithoutVote",
        fires: &["raft_replica_role{role='learner'}: 1x20"],
        quiet: &["raft_replica_role{role='learner',voter='false'}: 1x20"],
    },
    Case {
        alert: "RaftReplicaBehind",
        fires: &[
            "raft_replica_committed_index{}: 0+20000x20",
            "raft_replica_peer_durable_index{peer='2'}: 0x20",
        ],
        quiet: &[
            "raft_replica_committed_index{}: 0+20000x20",
            "raft_replica_peer_durable_index{peer='2'}: 0+19000x20",
        ],
    },
    Case {
        alert: "RaftReplicaSlowDisk",
        fires: &[
            "raft_replica_sync_seconds_sum{}: 0+50x20",
            "raft_replica_sync_seconds_count{}: 0+100x20",
        ],
        quiet: &[
            "raft_replica_sync_seconds_sum{}: 0+50x20",
            "raft_replica_sync_seconds_count{}: 0+10000x20",
        ],
    },
    Case {
        alert: "RaftReplicaElections",
        fires: &["raft_replica_term{}: 1+1x20"],
        quiet: &["raft_replica_term{}: 1x16 2 3 4 4"],
    },
];

/// The tests begin in 1970, so a backup from three hours earlier gets a negative timestamp.
const BACKUPS: &[Case] = &[
    // One machine with a recent backup is enough.
    Case {
        alert: "RaftBackupTooOld",
        fires: &[
            "raft_backup_timestamp_seconds{program='seats'}: -10000x20",
            "raft_backup_timestamp_seconds{program='other'}: 600x20",
        ],
        quiet: &[
            "raft_backup_timestamp_seconds{program='seats'}: -10000x20",
            "raft_backup_timestamp_seconds{program='seats',instance='b'}: -9000x20",
        ],
    },
    Case {
        alert: "RaftBackupTooOld",
        fires: &[
            "kube_cronjob_status_last_successful_time{job='shop',cronjob='a-raft-backup'}: -10000x20",
        ],
        quiet: &[
            "kube_cronjob_status_last_successful_time{cronjob='a-raft-backup'}: -9000x20",
            "kube_cronjob_status_last_successful_time{cronjob='weekly-backup'}: -10000x20",
        ],
    },
    Case {
        alert: "RaftBackupMissing",
        fires: &["raft_replica_term{}: 1x20"],
        quiet: &[
            "raft_replica_term{}: 1x20",
            "raft_backup_timestamp_seconds{job='node'}: _x10 600x10",
        ],
    },
    Case {
        alert: "RaftBackupMissing",
        fires: &[
            "raft_replica_term{}: 1x20",
            "kube_cronjob_status_last_successful_time{cronjob='weekly-backup'}: 0x20",
        ],
        quiet: &[
            "raft_replica_term{}: 1x20",
            "kube_cronjob_status_last_successful_time{cronjob='a-raft-backup'}: 0x20",
        ],
    },
];

const SERVICES: &[Case] = &[
    // Mistakes of clients, failed health checks and rare errors do not count.
    Case {
        alert: "RaftServiceErrors",
        fires: &[
            "raft_service_responses_total{path='/v1/command',code='ok'}: 0+90x20",
            "raft_service_responses_total{path='/v1/command',code='unavailable'}: 0+10x20",
            "raft_service_responses_total{path='/live',code='ok'}: 0+1000x20",
        ],
        quiet: &[
            "raft_service_responses_total{path='/v1/command',code='malformed'}: 0+99x20",
            "raft_service_responses_total{path='/v1/command',code='unavailable'}: 0+1x20",
            "raft_service_responses_total{path='/ready',code='unavailable'}: 0+1000x20",
        ],
    },
    Case {
        alert: "RaftServiceOverloaded",
        fires: &[
            "raft_service_responses_total{path='/v1/query',code='ok'}: 0+90x20",
            "raft_service_responses_total{path='/v1/query',code='busy'}: 0+10x20",
        ],
        quiet: &[
            "raft_service_responses_total{path='/v1/query',code='ok'}: 0+99x20",
            "raft_service_responses_total{path='/v1/query',code='busy'}: 0+1x20",
        ],
    },
    Case {
        alert: "RaftServiceSlow",
        fires: &[
            "raft_service_request_seconds_bucket{path='/v1/query',le='1'}: 0+950x20",
            "raft_service_request_seconds_bucket{path='/v1/query',le='2'}: 0+1000x20",
            "raft_service_request_seconds_bucket{path='/v1/query',le='+Inf'}: 0+1000x20",
        ],
        quiet: &[
            "raft_service_request_seconds_bucket{path='/v1/query',le='1'}: 0+995x20",
            "raft_service_request_seconds_bucket{path='/v1/query',le='2'}: 0+1000x20",
            "raft_service_request_seconds_bucket{path='/v1/query',le='+Inf'}: 0+1000x20",
        ],
    },
    // The clock of `promtool` starts at 0. The certificates expire after 10 days, 20 days and 10
    // minutes.
    Case {
        alert: "RaftServiceCertificateExpiresSoon",
        fires: &["raft_service_certificate_expiry_timestamp_seconds{}: 864000x20"],
        quiet: &[
            "raft_service_certificate_expiry_timestamp_seconds{}: 1728000x20",
            "raft_service_certificate_expiry_timestamp_seconds{instance='b'}: 600x20",
        ],
    },
    Case {
        alert: "RaftServiceCertificateExpired",
        fires: &["raft_service_certificate_expiry_timestamp_seconds{}: 600x20"],
        quiet: &["raft_service_certificate_expiry_timestamp_seconds{}: 864000x20"],
    },
    Case {
        alert: "RaftServiceReloadFailed",
        fires: &["raft_service_reload_failed{file='tokens'}: 0x10 1x9"],
        quiet: &["raft_service_reload_failed{file='certificate'}: 0x18 1 1"],
    },
    Case {
        alert: "RaftServiceHandshakesFail",
        fires: &["raft_service_handshake_failures_total{}: 0+60x20"],
        quiet: &["raft_service_handshake_failures_total{}: 0x17 1000x2"],
    },
];

fn cases() -> impl Iterator<Item = &'static Case> {
    [SERVERS, PEERS, REPLICAS, BACKUPS, SERVICES].into_iter().flatten()
}

#[test]
fn each_alert_has_a_case() {
    let lines = rules().flat_map(str::lines);
    let documented: BTreeSet<_> =
        lines.filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    let tested: BTreeSet<_> = cases().map(|case| case.alert).collect();
    assert_eq!(documented, tested);
}

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn each_alert_fires_for_its_fault() {
    let firing = [json!({"labels": "{job='shop'}", "value": 1})];
    let tests: Vec<_> = cases().map(|case| test(case.alert, case.fires, END, &firing)).collect();
    test_rules("1m", &tests);
}

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn each_alert_stays_quiet_without_its_fault() {
    let tests: Vec<_> = cases().map(|case| test(case.alert, case.quiet, END, &[])).collect();
    test_rules("1m", &tests);
}

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn the_alert_for_all_servers_lasts_for_as_long_as_their_scrapes_fail() {
    let situation = &["up{}: 1 0x3000", "raft_cluster_server_info{}: 1 stale"];
    let firing = [json!({"labels": "{job='shop'}", "value": 1})];
    test_rules("1h", &[test("RaftClusterAllServersDown", situation, "2d", &firing)]);
}

/// Returns a test for `promtool` that expects the jobs for which an alert fires.
fn test(alert: &str, situation: Situation, time: &str, expected: &[Value]) -> Value {
    let input: Vec<_> = situation.iter().copied().map(input_series).collect();
    json!({
        "interval": "1m",
        "input_series": input,
        "promql_expr_test": [{
            "expr": format!("group by (job) (ALERTS{{alertname='{alert}',alertstate='firing'}})"),
            "eval_time": time,
            "exp_samples": expected,
        }],
    })
}

fn input_series(line: &str) -> Value {
    let (series, values) = line.split_once(": ").unwrap();
    let mut series = series.to_owned();
    for (label, default) in [("job=", "shop"), ("instance=", "a")] {
        if !series.contains(label) {
            series = series.replace('{', &format!("{{{label}'{default}',"));
        }
    }
    json!({"series": series, "values": values})
}
