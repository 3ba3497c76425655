//! Each alert fires for its fault, and stays quiet in a similar situation that is harmless.

use harness::promtool::{Case, alert_test};
use serde_json::json;

use super::RULES;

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
        alert: "RaftClusterReturned",
        fires: &["raft_cluster_peer_returned_messages_total{}: 0x15 1x4"],
        quiet: &["raft_cluster_peer_returned_messages_total{}: 0 1x19"],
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

fn cases() -> impl Iterator<Item = &'static Case> {
    [SERVERS, PEERS].into_iter().flatten()
}

#[test]
fn each_alert_has_a_case() {
    RULES.assert_each_alert_has_a_case(cases());
}

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn each_alert_fires_for_its_fault() {
    RULES.assert_alerts_fire(cases());
}

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn each_alert_stays_quiet_without_its_fault() {
    RULES.assert_alerts_stay_quiet(cases());
}

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn the_alert_for_all_servers_lasts_for_as_long_as_their_scrapes_fail() {
    let situation = &["up{}: 1 0x3000", "raft_cluster_server_info{}: 1 stale"];
    let firing = [json!({"labels": "{job='shop'}", "value": 1})];
    RULES.test("1h", &[alert_test("RaftClusterAllServersDown", situation, "2d", &firing)]);
}
