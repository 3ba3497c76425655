//! Checks the dry run of a membership change: its steps must lead from the members to the file.

use std::collections::BTreeSet;

use super::*;
use crate::engine::Question;
use crate::membership::Membership;
use crate::status::{Plan, Step};

/// Asks a running server for the plan of a change, as `raftctl` does before it begins one.
pub(super) fn check(site: &mut Site, server: Pid, file: &Servers) {
    let Some(answer) = inquiries::ask(site, server, Question::Status) else { return };
    let engine = &site.cluster.process(server).unwrap().parts.engine;
    let membership = engine.raft().committed_membership();
    assert_eq!(engine.target(), membership.target);
    // Some files of the simulation are invalid on purpose, and a refused change has no steps to
    // check.
    let Ok(plan) = engine.plan(file.clone(), &answer.status) else { return };
    check_steps(&plan, membership, file);
}

fn check_steps(plan: &Plan, membership: &Membership, file: &Servers) {
    let mut members = BTreeSet::from_iter(membership.members.values().map(|member| member.pid));
    let mut voters = BTreeSet::from_iter(membership.pids(membership.voters()));
    let listed = BTreeSet::from_iter(listed_voters(file));
    let is_announced = voters.difference(&listed).all(|pid| plan.dropped_voters.contains(pid));
    assert!(is_announced, "{plan:?} hides a dropped voter");

    for step in &plan.steps {
        let is_possible = match step {
            Step::SetUrl(pid, url) => file[pid].url == *url,
            Step::AddKey(pid, key) => file[pid].keys.contains(&Key(key.clone())),
            Step::RevokeKey(pid, key) => !file[pid].keys.contains(&Key(key.clone())),
            Step::Add(pid) => members.insert(*pid),
            Step::Promote(pid) => members.contains(pid) && voters.insert(*pid),
            Step::Demote(pid) => voters.remove(pid),
            Step::Remove(pid) => {
                voters.remove(pid);
                members.remove(pid)
            }
        };
        assert!(is_possible && !voters.is_empty(), "{plan:?} cannot {step}: {membership:?}");
    }
    let is_complete = members.iter().eq(file.keys()) && voters == listed;
    assert!(is_complete || plan.waiting.is_some(), "{plan:?} ends too early: {membership:?}");
}
