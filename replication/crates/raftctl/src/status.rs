//! `status`: the table of the servers, and their conditions.

use std::cmp::Reverse;
use std::time::Duration;

use anyhow::anyhow;
use console::style;
use raft_replica::admin::{AdminError, Client};
use raft_replica::{ClusterStatus, Condition, ConditionKind, Pid, Role, ServerStatus, Severity};
use serde_json::{Value, json};

use crate::output::{Outcome, cell, servers, table};

const HEADER: [&str; 9] =
    ["PID", "ROLE", "HEALTH", "URL", "VERSION", "TERM", "APPLIED", "LAG", "LAST CONTACT"];

/// A condition, and the servers that report it.
struct Finding<'a> {
    condition: &'a Condition,
    reporters: Vec<Pid>,
}

pub fn describe(cluster: &ClusterStatus) -> Outcome {
    let mut rows = vec![HEADER.map(|title| style(title).bold().to_string())];
    for server in &cluster.servers {
        rows.push(row(server, cluster.pid));
    }
    let mut lines = vec![table(&rows), String::new(), summary(cluster)];
    for Finding { condition, reporters } in findings(cluster) {
        let label =
            style(format!("{} {} on {}:", condition.severity, condition.kind, servers(&reporters)));
        let label = match condition.severity {
            Severity::Notice => label,
            Severity::Warning => label.yellow().bold(),
            _ => label.red().bold(),
        };
        lines.push(format!("{label} {condition}"));
    }
    Outcome::new(lines.join("\n"), to_json(cluster))
}

/// Adds the likely cause to the error of a failed request: the problem that the server reports, or
/// else what its membership change is waiting for. Returns the error unchanged if the server
/// reports neither, has stopped, or cannot be asked.
pub fn explain(error: AdminError, client: &Client) -> anyhow::Error {
    if !matches!(error, AdminError::Failed(_)) {
        return error.into();
    }
    let Ok(status) = client.status() else { return error.into() };
    match status.problem().or_else(|| membership_change(&status.conditions)) {
        Some(condition) if status.role != Role::Stopped => anyhow!("{error}; {condition}"),
        _ => error.into(),
    }
}

fn row(server: &ServerStatus, asked: Pid) -> [String; HEADER.len()] {
    let report = server.report.as_ref();
    let role = match report {
        Some(report) => report.role.to_string(),
        None if server.voter => "voter".to_owned(),
        None if server.member => "learner".to_owned(),
        None => "listed".to_owned(),
    };
    let health = match report {
        Some(report) if server.healthy && !has_warning(&report.conditions) => {
            style("healthy").green()
        }
        Some(_) if server.healthy => style("healthy (warning)").yellow(),
        Some(report) if report.problem().is_some() => style("blocked").red(),
        Some(_) => style("behind").yellow(),
        None if server.voter || server.member => style("no answer").red(),
        None => style("unknown").yellow(),
    };
    let contact = match report {
        _ if server.pid == asked => "this server".to_owned(),
        Some(_) => "now".to_owned(),
        None => cell(server.since_last_contact.map(ago)),
    };
    [
        server.pid.to_string(),
        role,
        health.to_string(),
        server.url.clone(),
        cell(server.version),
        cell(report.map(|report| report.term)),
        cell(report.map(|report| report.applied)),
        cell(server.lag),
        contact,
    ]
}

fn has_warning(conditions: &[Condition]) -> bool {
    conditions.iter().any(|condition| condition.severity == Severity::Warning)
}

fn ago(time: Duration) -> String {
    format!("{} ago", humantime::format_duration(Duration::from_secs(time.as_secs())))
}

fn summary(cluster: &ClusterStatus) -> String {
    let leader = match cluster.local.leader {
        Some(pid) => format!("Server {pid} leads."),
        None => "This server knows no leader.".to_owned(),
    };
    let tolerance = match cluster.failure_tolerance {
        None => style("No majority is known to be healthy.".to_owned()).red(),
        Some(0) => style("No more voters may fail.".to_owned()).yellow(),
        Some(1) => style("1 more voter may fail.".to_owned()).green(),
        Some(count) => style(format!("{count} more voters may fail.")).green(),
    };
    let version = cluster.local.cluster_version;
    format!("{leader} {tolerance} The cluster's version is {version}.")
}

/// Returns the condition that says what a membership change is waiting for. The leader's condition
/// is preferred, because only the leader knows whether the change lacks a quorum.
pub fn waiting(cluster: &ClusterStatus) -> Option<&Condition> {
    let leader = cluster.servers.iter().find(|server| Some(server.pid) == cluster.local.leader);
    let of_leader =
        leader.and_then(|leader| membership_change(&leader.report.as_ref()?.conditions));
    of_leader.or_else(|| membership_change(&cluster.local.conditions))
}

fn membership_change(conditions: &[Condition]) -> Option<&Condition> {
    conditions.iter().find(|condition| condition.kind == ConditionKind::MembershipChange)
}

/// Collects the conditions of all servers, most severe first. A condition that several servers
/// report appears once.
fn findings(cluster: &ClusterStatus) -> Vec<Finding<'_>> {
    let mut findings: Vec<Finding> = Vec::new();
    for server in &cluster.servers {
        let Some(report) = &server.report else { continue };
        for condition in &report.conditions {
            match findings.iter_mut().find(|finding| finding.condition == condition) {
                Some(finding) => finding.reporters.push(server.pid),
                None => findings.push(Finding { condition, reporters: vec![server.pid] }),
            }
        }
    }
    findings.sort_by_key(|finding| Reverse(finding.condition.severity));
    findings
}

fn to_json(cluster: &ClusterStatus) -> Value {
    let local = &cluster.local;
    let members = cluster.servers.iter().filter(|server| server.member);
    json!({
        "pid": cluster.pid,
        "role": local.role.to_string(),
        "leader": local.leader,
        "term": local.term,
        "committed": local.committed,
        "applied": local.applied,
        "snapshot": local.snapshot,
        "cluster_version": local.cluster_version,
        "healthy_majority": cluster.failure_tolerance.is_some(),
        "failure_tolerance": cluster.failure_tolerance.unwrap_or(0),
        "members": members.map(member_to_json).collect::<Value>(),
        "target": local.target,
        "conditions": conditions_to_json(&local.conditions),
    })
}

fn conditions_to_json(conditions: &[Condition]) -> Value {
    let to_json = |condition: &Condition| {
        json!({
            "kind": condition.kind,
            "severity": condition.severity.to_string(),
            "servers": condition.servers,
            "message": condition.message,
        })
    };
    conditions.iter().map(to_json).collect()
}

fn member_to_json(server: &ServerStatus) -> Value {
    let report = server.report.as_ref();
    json!({
        "pid": server.pid,
        "voter": server.voter,
        "healthy": server.healthy,
        "url": server.url,
        "version": server.version,
        "lag": server.lag,
        "last_contact_seconds": server.since_last_contact.map(|time| time.as_secs_f64()),
        "role": report.map(|report| report.role.to_string()),
        "term": report.map(|report| report.term),
        "applied": report.map(|report| report.applied),
        "conditions": report.map(|report| conditions_to_json(&report.conditions)),
    })
}
