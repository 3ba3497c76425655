//! Predicts the steps of a membership change, by running the planner on a copy of the membership.

use std::collections::{BTreeMap, BTreeSet};

use raft_cluster::Pid;

use super::plan::{Survey, Waiting, next_step};
use super::target;
use crate::consensus::Raft;
use crate::engine::health::Availability;
use crate::id::MemberId;
use crate::machine::Sessions;
use crate::membership::{Membership, Servers, listed_voters};
use crate::status::{Capability, ClusterStatus, Plan, ReconfigureError, Step};

/// Returns the steps that the leader would take to change the cluster's server list to `servers`.
/// The prediction assumes that all new servers start, and that the health of the current members
/// does not change.
pub(in crate::engine) fn dry_run(
    servers: Servers,
    status: &ClusterStatus,
    availability: Availability,
    unhealthy: &[MemberId],
    raft: &Raft,
    sessions: &Sessions,
) -> Result<Plan, ReconfigureError> {
    let committed = raft.committed_membership();
    target::check(committed, sessions, &servers)?;
    let mut steps = address_steps(committed, &servers);
    let dropped_voters = dropped_voters(committed, &servers);
    let mut current = target::with_target(committed, servers);
    let leader = raft.leader().unwrap_or(raft.id());
    let mut survey = survey(&current, status, availability, leader);
    survey.distrust(sessions.diverged());
    // Predict what the real leader does: it treats an unhealthy follower as if that follower had
    // applied no entries, even if the follower is up to date.
    survey.distrust(unhealthy.iter().copied().filter(|id| *id != leader));
    loop {
        match next_step(&current, &survey) {
            Ok(Some(next)) => {
                if let Some(step) = member_step(&current, &next) {
                    steps.push(step);
                }
                current = next;
            }
            end => {
                let waiting = end.err().map(Waiting::into_condition);
                return Ok(Plan { steps, waiting, dropped_voters });
            }
        }
    }
}

fn survey(
    current: &Membership,
    status: &ClusterStatus,
    availability: Availability,
    leader: MemberId,
) -> Survey {
    let mut survey = Survey {
        leader,
        capabilities: BTreeMap::new(),
        unfit: BTreeSet::new(),
        lost: BTreeSet::new(),
        applicants: BTreeMap::new(),
        availability,
    };
    for (&id, member) in &current.members {
        let server = status.servers.iter().find(|server| server.pid == member.pid);
        if let Some(capability) = server.and_then(|server| server.capability) {
            survey.capabilities.insert(id, capability);
        } else {
            survey.unfit.insert(id);
        }
    }
    let unused_ids = (0..).map(MemberId).filter(|id| !current.members.contains_key(id));
    for (&pid, id) in current.target.keys().zip(unused_ids) {
        survey.applicants.insert(pid, id);
        survey.capabilities.insert(id, Capability::Serve);
    }
    survey
}

fn dropped_voters(current: &Membership, servers: &Servers) -> Vec<Pid> {
    let mut voters: BTreeSet<Pid> = listed_voters(&current.target).collect();
    voters.extend(current.pids(current.voters()));
    let staying: BTreeSet<Pid> = listed_voters(servers).collect();
    voters.difference(&staying).copied().collect()
}

fn address_steps(current: &Membership, servers: &Servers) -> Vec<Step> {
    let mut steps = Vec::new();
    for (&pid, new) in servers {
        let Some(old) = current.address(pid) else { continue };
        if old.url != new.url {
            steps.push(Step::SetUrl(pid, new.url.clone()));
        }
        steps.extend(new.keys.difference(&old.keys).map(|key| Step::AddKey(pid, key.0.clone())));
        steps.extend(old.keys.difference(&new.keys).map(|key| Step::RevokeKey(pid, key.0.clone())));
    }
    steps
}

fn member_step(current: &Membership, next: &Membership) -> Option<Step> {
    let mut ids = current.members.keys().chain(next.members.keys());
    ids.find_map(|id| match (current.members.get(id), next.members.get(id)) {
        (before, after) if before == after => None,
        (before, None) => Some(Step::Remove(before?.pid)),
        (None, Some(member)) => Some(Step::Add(member.pid)),
        (Some(_), Some(member)) if next.is_voter(*id) => Some(Step::Promote(member.pid)),
        (Some(_), Some(member)) => Some(Step::Demote(member.pid)),
    })
}
