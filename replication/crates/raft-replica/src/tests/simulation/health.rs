//! Checks the cluster after the faults end: each status is true and clean, and an idle cluster
//! stays idle.
//!
//! Each function returns the remaining problem, if any. The recovery calls it until it succeeds.

use std::time::Duration;

use raft_cluster::Pid;

use super::inquiries;
use super::site::Site;
use crate::engine::Question;
use crate::membership::Membership;
use crate::status::{Condition, ConditionKind, Role, Severity, Status};

/// The status must warn if the time of the log is this far ahead of the clocks.
const TOLERATED_LEAD: Duration = Duration::from_secs(5);

/// A server learns of the other clocks with a delay.
const CLOCK_ERROR: Duration = Duration::from_secs(1);

pub(super) type Verdict = Result<(), String>;

pub(super) fn require(condition: bool, complaint: &str) -> Verdict {
    if condition { Ok(()) } else { Err(complaint.to_owned()) }
}

/// Checks each member's status of itself and of the others.
pub(super) fn check_status(site: &mut Site) -> Verdict {
    let membership = site.membership().unwrap();
    let leader = site.cluster.leader().ok_or("there is no leader")?;
    for &pid in membership.target.keys() {
        check_member(site, pid, leader, &membership)
            .map_err(|complaint| format!("server {pid}: {complaint}"))?;
    }
    check_time(site, leader, &membership)?;

    let last = *membership.target.keys().next_back().unwrap();
    let ready = inquiries::ask(site, last, Question::Ready).ok_or("an inquiry does not end")?;
    require(ready.verdict.is_ok(), "a member is not ready")?;
    let status = inquiries::ask(site, last, Question::Status).ok_or("an inquiry does not end")?;
    let servers = status.status.servers;
    let healthy = servers.iter().filter(|server| server.healthy).map(|server| &server.pid);
    require(healthy.eq(membership.target.keys()), "a member does not count as healthy")?;
    let tolerance = (membership.voters().count() - 1) / 2;
    require(status.status.failure_tolerance == Some(tolerance), "the failure tolerance is wrong")
}

fn check_member(site: &Site, pid: Pid, leader: Pid, membership: &Membership) -> Verdict {
    let status = site.cluster.status(pid).ok_or("it does not run")?;
    let id = site.cluster.raft(pid).unwrap().id();
    let role = match membership.is_voter(id) {
        true if pid == leader => Role::Leader,
        true => Role::Follower,
        false => Role::Learner,
    };
    if let Some(condition) = status.conditions.iter().find(|it| !outlasts_faults(it)) {
        return Err(format!("it still reports {}", condition.kind));
    }
    require(status.role == role && status.leader == Some(leader), "the role is wrong")?;
    require(status.target.iter().eq(membership.target.keys()), "the target is wrong")?;
    require(status.pending == 0, "commands are pending")?;
    let members = &site.checks.borrow().members;
    require(!members.has_open_call(&site.cluster, pid), "a change has no result")?;
    let has_obsolete_files = members.has_former_files(&site.cluster, pid)
        && !members.has_foreign_files(&site.cluster, pid, membership.cluster);
    require(!has_obsolete_files, "the files of a former member stay")
}

/// The time of the log must have reached the clocks of a quorum. The leader must warn if it is far
/// ahead of them.
fn check_time(site: &mut Site, leader: Pid, membership: &Membership) -> Verdict {
    let log_offset = site.checks.borrow().safety.clock_offset();
    let Some(log_offset) = log_offset else {
        site.append(leader, 0);
        return Err("the log does not show the leader's time".to_owned());
    };
    let offset = |id| site.cluster.servers[&membership.members[&id].pid].clock_offset;
    let reached = membership.quorum_value(offset);
    let lead = membership.quorum_value(|id| log_offset.saturating_sub(offset(id)));
    if log_offset + CLOCK_ERROR < reached {
        // Only a new entry can show a jump.
        site.append(leader, 0);
        return Err("the time of the log is behind the clocks".to_owned());
    }
    let is_close = lead.abs_diff(TOLERATED_LEAD) < CLOCK_ERROR;
    let warns = site.cluster.status(leader).unwrap().has(ConditionKind::TimeAhead);
    if !is_close && warns != (lead > TOLERATED_LEAD) {
        // The lead may have shrunk since the last entry.
        site.append(leader, 0);
        return Err("the warning about the time is wrong".to_owned());
    }

    let log_time = log_offset + site.cluster.now();
    for &pid in membership.target.keys() {
        let time = site.cluster.time(pid);
        let is_early = time < site.cluster.raft(pid).unwrap().log().last_time();
        let is_late = time.since_epoch() > log_time + CLOCK_ERROR;
        require(!is_early && !is_late, "`cluster_time` is wrong")?;
    }
    Ok(())
}

/// Lets time pass without clients. The preferred leader must lead, and the members must produce no
/// entries, requests or events.
pub(super) fn check_idleness(site: &mut Site) -> Verdict {
    let membership = site.membership().unwrap();
    let leader = site.cluster.leader().ok_or("there is no leader")?;
    let priority = |pid: Pid| site.cluster.servers[&pid].leader_priority;
    let highest = membership.pids(membership.voters()).into_iter().map(priority).max();
    require(Some(priority(leader)) == highest, "the preferred leader does not lead")?;
    let has_responses = site.checks.borrow().model.has_unacknowledged_responses();
    require(!has_responses, "the servers keep responses that have arrived")?;

    let activity = |site: &Site| {
        let checks = site.checks.borrow();
        let events: usize = membership.target.keys().map(|it| site.cluster.events(*it).len()).sum();
        (checks.model.index, checks.requests_sent, events)
    };
    let before = activity(site);
    site.cluster.run(site.cluster.settings.election_timeouts(3));
    require(activity(site) == before, "an idle cluster has entries, requests or events")
}

/// Returns whether a server should not lead.
pub(super) fn is_unfit(status: &Status) -> bool {
    status.problem().is_some_and(|problem| problem.kind == ConditionKind::Diverged)
        || status.has(ConditionKind::DiskAlmostFull)
        || status.has(ConditionKind::LogFull)
}

/// Returns whether the disk or the state machine of a server keeps it from serving.
pub(super) fn is_blocked(status: &Status) -> bool {
    use ConditionKind::{ApplyLagging, ApplyStalled, DiskStalled, LoadingSnapshot, WriteFailed};
    status.problem().is_some_and(|problem| {
        matches!(
            problem.kind,
            ApplyLagging | ApplyStalled | DiskStalled | LoadingSnapshot | WriteFailed
        )
    })
}

fn outlasts_faults(condition: &Condition) -> bool {
    match condition.kind {
        _ if condition.severity == Severity::Problem => false,
        // Incidents stay for minutes.
        ConditionKind::Corruption | ConditionKind::TransferFailed => true,
        // A lead of the time can last for years, and only a restart corrects the configuration.
        ConditionKind::TimeAhead | ConditionKind::ConfigMismatch => true,
        _ => false,
    }
}
