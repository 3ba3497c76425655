//! `status`: the table of the servers, and the problems and warnings in words.

use std::time::Duration;

use anyhow::anyhow;
use console::style;
use raft_replica::admin::{AdminError, Client};
use raft_replica::{ClusterStatus, Pid, Role, ServerStatus, Status, Warning};
use serde_json::{Value, json};

use crate::output::{Outcome, cell, servers, table};

const HEADER: [&str; 9] =
    ["PID", "ROLE", "HEALTH", "URL", "VERSION", "TERM", "APPLIED", "LAG", "LAST CONTACT"];

/// A text, and the servers that report it.
struct Finding {
    text: String,
    servers: Vec<Pid>,
}

/// Has each text once, in the order of the first reports.
#[derive(Default)]
struct Findings(Vec<Finding>);

pub fn describe(cluster: &ClusterStatus) -> Outcome {
    let mut rows = vec![HEADER.map(|title| style(title).bold().to_string())];
    for server in &cluster.servers {
        rows.push(row(server, cluster.pid));
    }
    let mut lines = vec![table(&rows), String::new(), summary(cluster)];
    if let Some(waiting) = waiting(cluster) {
        lines.push(format!("The membership change {waiting}."));
    }
    for finding in problems(cluster).0 {
        let label = format!("On {}:", servers(&finding.servers));
        lines.push(format!("{} {}", style(label).red(), finding.text));
    }
    // A server with a warning is healthy in the table. So the warnings stand out where the output ends.
    for finding in warnings(cluster).0 {
        let label = format!("WARNING on {}:", servers(&finding.servers));
        lines.push(format!("{} {}", style(label).yellow().bold(), finding.text));
    }
    Outcome::new(lines.join("\n"), to_json(cluster))
}

/// Adds to an error what the server waits for, if it can still say that.
pub fn explain(error: AdminError, client: &Client) -> anyhow::Error {
    if !matches!(error, AdminError::Failed(_)) {
        return error.into();
    }
    match client.status() {
        Ok(Status { role: Role::Stopped, .. }) => error.into(),
        Ok(Status { problem: Some(problem), .. }) => anyhow!("{error}; {problem}"),
        Ok(Status { waiting: Some(waiting), .. }) => {
            anyhow!("{error}; a membership change continues, and {waiting}")
        }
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
        Some(report) if server.healthy && report.warnings.is_empty() => style("healthy").green(),
        Some(_) if server.healthy => style("healthy (warning)").yellow(),
        Some(report) if report.problem.is_some() => style("blocked").red(),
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
    format!("{leader} {tolerance}")
}

/// Returns what a membership change waits for. Only the leader knows whether it lacks a quorum.
pub fn waiting(cluster: &ClusterStatus) -> Option<String> {
    let leader = cluster.servers.iter().find(|server| Some(server.pid) == cluster.local.leader);
    let of_leader = leader.and_then(|leader| leader.report.as_ref()?.waiting.clone());
    of_leader.or_else(|| cluster.local.waiting.as_ref().map(ToString::to_string))
}

fn problems(cluster: &ClusterStatus) -> Findings {
    let mut findings = Findings::default();
    for server in &cluster.servers {
        let Some(report) = &server.report else { continue };
        if let Some(problem) = &report.problem {
            findings.add(server.pid, problem);
        }
        for fault in &report.faults {
            findings.add(server.pid, fault);
        }
    }
    let Status { diverged, config_mismatches, .. } = &cluster.local;
    if !diverged.is_empty() {
        let text = format!(
            "`apply` is not deterministic: the majority has responded differently than {}",
            servers(diverged)
        );
        findings.add(cluster.pid, &text);
    }
    if !config_mismatches.is_empty() {
        let text = format!(
            "the process started with a configuration that differs from the cluster's for {}",
            servers(config_mismatches)
        );
        findings.add(cluster.pid, &text);
    }
    findings
}

fn warnings(cluster: &ClusterStatus) -> Findings {
    let mut findings = Findings::default();
    for server in &cluster.servers {
        let Some(report) = &server.report else { continue };
        for warning in &report.warnings {
            findings.add(server.pid, warning);
        }
    }
    findings
}

impl Findings {
    fn add(&mut self, pid: Pid, text: &str) {
        match self.0.iter_mut().find(|finding| finding.text == text) {
            Some(finding) => finding.servers.push(pid),
            None => self.0.push(Finding { text: text.to_owned(), servers: vec![pid] }),
        }
    }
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
        "healthy_majority": cluster.failure_tolerance.is_some(),
        "failure_tolerance": cluster.failure_tolerance.unwrap_or(0),
        "members": members.map(member_to_json).collect::<Value>(),
        "target": local.target,
        "waiting": waiting(cluster),
        "problem": local.problem.as_ref().map(ToString::to_string),
        "warnings": local.warnings.iter().map(warning_to_json).collect::<Value>(),
        "faults": local.faults.iter().map(ToString::to_string).collect::<Value>(),
        "diverged": local.diverged,
        "config_mismatches": local.config_mismatches,
    })
}

fn warning_to_json(warning: &Warning) -> Value {
    json!({"kind": warning.kind(), "text": warning.to_string()})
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
        "problem": report.and_then(|report| report.problem.as_ref()),
        "warnings": report.map(|report| &report.warnings),
        "faults": report.map(|report| &report.faults),
    })
}
