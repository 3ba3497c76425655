//! `promtool` checks the book's alert rules and its dashboard. Each alert fires for its fault, and
//! stays quiet in a similar situation that is harmless.

use harness::promtool::{self, Case, Rules};

const RULES: Rules = Rules::on_page(include_str!("../../../../docs/operating/monitoring.md"));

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
    [REPLICAS, BACKUPS, SERVICES].into_iter().flatten()
}

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn the_rules_are_valid() {
    RULES.assert_valid();
}

#[test]
#[ignore = "needs promtool; `.ci/run` runs it"]
fn the_expressions_of_the_dashboard_are_valid() {
    promtool::assert_valid_dashboard(include_str!("../../../../docs/grafana.json"));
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
