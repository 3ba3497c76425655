//! Builds the status reports that this server gives to its operator and to the other members.

use std::cmp::Reverse;

use super::Engine;
use super::lifecycle::Lifecycle;
use super::packet::{StatusRequest, StatusResponse};
use crate::membership::Suffrage;
use crate::status::{
    Condition, MemberStatus, PeerStatus, Role, ServerReport, Status, first_problem,
};

/// These methods assemble the status from all components of the engine. They only read, so asking
/// for the status never changes the engine's behaviour.
impl Engine {
    pub(crate) fn status(&self) -> Status {
        Status {
            leader: self.router.leader(&self.raft),
            term: self.raft.term().0,
            committed: self.raft.commit().position(),
            applied: self.applying.applied().position(),
            snapshot: self.snapshots.compaction().latest_index().position(),
            cluster_version: self.applying.sessions().version(),
            pending: self.proposer.pending(),
            free_bytes: self.space.free_bytes(),
            members: self.member_statuses(),
            target: self.raft.committed_membership().target.keys().copied().collect(),
            peers: self.peers(),
            conditions: self.conditions(),
            ..Status::new(self.role())
        }
    }

    /// Returns this server's response to a status request, with `baseline` left empty. The baseline
    /// names the log entry that a member must have reached to count as healthy. On the leader, the
    /// caller may fill it in.
    pub(super) fn response(&self, request: StatusRequest) -> StatusResponse {
        let status = self.status();
        StatusResponse {
            request,
            baseline: None,
            version: self.proposer.version(),
            is_serving: self.has_applied_session && self.lifecycle == Lifecycle::Running,
            contacts: self.faults.contacts(),
            link_tests_from: self.inquiries.link_tests_from(),
            report: ServerReport {
                role: status.role,
                term: status.term,
                committed: status.committed,
                durable: self.raft.durable().position(),
                applied: status.applied,
                conditions: status.conditions,
            },
        }
    }

    fn role(&self) -> Role {
        if self.router.cluster().is_none() {
            Role::Joining
        } else if self.raft.is_leader() {
            Role::Leader
        } else if self.raft.is_candidate() {
            Role::Candidate
        } else if self.raft.log().membership().is_voter(self.raft.id()) {
            Role::Follower
        } else {
            Role::Learner
        }
    }

    fn member_statuses(&self) -> Vec<MemberStatus> {
        let mut members = Vec::new();
        for member in self.raft.committed_membership().members.values() {
            let voter = member.suffrage == Suffrage::Voter;
            members.push(MemberStatus { pid: member.pid, voter });
        }
        members.sort_by_key(|member| member.pid);
        members
    }

    fn peers(&self) -> Vec<PeerStatus> {
        let mut peers = Vec::new();
        for (id, progress) in self.raft.progress() {
            let Some(pid) = self.router.pid_of(id) else { continue };
            peers.push(PeerStatus {
                pid,
                durable: progress.matched().position(),
                since_last_contact: progress.since_last_contact(),
                needs_snapshot: progress.needs_snapshot(),
            });
        }
        peers.sort_by_key(|peer| peer.pid);
        peers
    }

    /// Collects the conditions of all parts, with the most severe ones first.
    pub(super) fn conditions(&self) -> Vec<Condition> {
        let Self { raft, router, applying, snapshots, space, .. } = self;
        let membership = raft.log().membership();
        let sessions = applying.sessions();
        let faults = self.faults.current(membership);

        let mut all = self.divergence.conditions(sessions, membership);
        all.extend(self.conditions.remembered().cloned());
        all.extend(self.problems.own_problem(raft, applying, snapshots, space));
        // Report a problem with the cluster only if this server has no problem of its own. A local
        // problem often causes a cluster problem too, which would only distract the operator from
        // the cause.
        if first_problem(&all).is_none() {
            let outside = self.members.problem(raft);
            all.extend(outside.or_else(|| self.problems.cluster_condition(raft, router, &faults)));
        }
        all.extend(snapshots.conditions());
        all.extend(space.conditions(raft, router));
        all.extend(self.clock.condition(raft));
        all.extend(faults.iter().map(|fault| fault.condition()));
        all.extend(self.members.notices(&self.availability(), raft, sessions));
        all.sort_by_key(|condition| Reverse(condition.severity));
        all
    }
}
