//! `can-stop`: asks the server, and also refuses to go on with a rollout beside a diverged server.

use std::collections::BTreeSet;

use raft_replica::admin::{AdminError, Client};
use raft_replica::{Condition, ConditionKind, Pid, Severity};

use crate::output::servers;

/// How to treat another server whose responses differ.
#[derive(Clone, Copy, PartialEq)]
pub enum Divergence {
    Refuse,
    Allow,
}

pub fn check(client: &Client, divergence: Divergence) -> Result<(), AdminError> {
    if divergence == Divergence::Refuse {
        let cluster = client.cluster_status()?;
        let reports = cluster.servers.iter().filter_map(|server| {
            let report = server.report.as_ref()?;
            Some((server.pid, &report.conditions[..]))
        });
        let diverged = diverged_besides(cluster.pid, reports);
        if !diverged.is_empty() {
            return Err(AdminError::Failed(format!(
                "the responses of {} have diverged; see `raftctl status`, and roll back or rejoin \
                 before you restart another server",
                servers(&diverged)
            )));
        }
    }
    client.can_stop()
}

/// Returns the servers that would still be in dispute without server `own`: those that the cluster
/// has marked, and those that a third server has warned about. A server that alone differs from all
/// others may thus stop.
fn diverged_besides<'a>(
    own: Pid,
    reports: impl Iterator<Item = (Pid, &'a [Condition])>,
) -> Vec<Pid> {
    let mut diverged = BTreeSet::new();
    for (reporter, conditions) in reports.filter(|&(reporter, _)| reporter != own) {
        for condition in conditions.iter().filter(|it| it.kind == ConditionKind::Diverged) {
            if condition.severity == Severity::Problem {
                diverged.insert(reporter);
            } else {
                diverged.extend(&condition.servers);
            }
        }
    }
    diverged.remove(&own);
    diverged.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn condition(kind: ConditionKind, severity: Severity, about: &[u32]) -> Condition {
        let fields = json!({"kind": kind, "severity": severity, "servers": about, "message": ""});
        serde_json::from_value(fields).unwrap()
    }

    fn differs_from(other: u32) -> Condition {
        condition(ConditionKind::Diverged, Severity::Warning, &[other])
    }

    /// Returns the servers that keep `own` from stopping. The reports are those of servers 1 to 3.
    fn obstacles(own: u32, reports: &[Vec<Condition>; 3]) -> Vec<u32> {
        let reports = (1..).map(Pid::new).zip(reports.iter().map(Vec::as_slice));
        diverged_besides(Pid::new(own), reports).into_iter().map(Pid::as_u32).collect()
    }

    #[test]
    fn a_marked_server_may_stop_but_no_other_one() {
        let marked = condition(ConditionKind::Diverged, Severity::Problem, &[]);
        let reports = [vec![marked], vec![], vec![]];
        assert!(obstacles(1, &reports).is_empty());
        assert_eq!(obstacles(2, &reports), [1]);
    }

    /// The cluster marks no server while their versions differ.
    #[test]
    fn only_the_server_that_differs_from_all_others_may_stop() {
        let reports =
            [vec![differs_from(2), differs_from(3)], vec![differs_from(1)], vec![differs_from(1)]];
        assert!(obstacles(1, &reports).is_empty());
        assert_eq!(obstacles(2, &reports), [1, 3]);
    }

    #[test]
    fn other_warnings_do_not_count() {
        let warning = condition(ConditionKind::Unreachable, Severity::Warning, &[3]);
        assert!(obstacles(2, &[vec![warning], vec![], vec![]]).is_empty());
    }
}
