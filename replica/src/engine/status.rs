//! Describes the engine to its operator, and to the other members.

use raft_cluster::Pid;

use super::apply_queue::ApplyQueue;
use super::clock::Clock;
use super::divergence::Divergence;
use super::faults::Faults;
use super::lifecycle::Lifecycle;
use super::membership::Members;
use super::packet::{StatusRequest, StatusResponse};
use super::problems::Problems;
use super::proposals::Proposer;
use super::routing::Router;
use super::snapshots::Snapshots;
use super::space::Space;
use super::violations::Violations;
use crate::consensus::Raft;
use crate::membership::Suffrage;
use crate::status::{
    Fault, MemberStatus, PeerStatus, Problem, Role, ServerReport, Status, Warning,
};

/// The parts that a status describes. It only reads them, so asking for a status changes nothing.
pub(super) struct Parts<'a> {
    pub lifecycle: Lifecycle,
    pub raft: &'a Raft,
    pub clock: &'a Clock,
    pub router: &'a Router,
    pub applying: &'a ApplyQueue,
    pub members: &'a Members,
    pub snapshots: &'a Snapshots,
    pub space: &'a Space,
    pub proposer: &'a Proposer,
    pub divergence: &'a Divergence,
    pub violations: &'a Violations,
    pub problems: &'a Problems,
    pub faults: &'a Faults,
}

impl Parts<'_> {
    pub(super) fn status(&self) -> Status {
        let membership = self.raft.log().membership();
        let sessions = self.applying.sessions();
        let faults = self.faults.current(membership);
        Status {
            leader: self.router.leader(self.raft),
            term: self.raft.term().0,
            committed: self.raft.commit().0,
            applied: self.applying.applied().0,
            snapshot: self.snapshots.compaction().latest_index().0,
            pending: self.proposer.pending(),
            free_bytes: self.space.free_bytes(),
            members: self.members(),
            target: self.raft.committed_membership().target.keys().copied().collect(),
            peers: self.peers(),
            waiting: self.members.waiting(self.raft, sessions),
            config_mismatches: self.members.addresses().mismatches(),
            diverged: membership.pids(sessions.diverged()),
            problem: self.problem(&faults),
            warnings: self.warnings(),
            faults,
            ..Status::new(self.role())
        }
    }

    /// Returns the response to a member's inquiry, without a baseline.
    pub(super) fn response(&self, request: StatusRequest) -> StatusResponse {
        let status = self.status();
        let has_session = self.applying.sessions().get(self.proposer.session()).is_some();
        StatusResponse {
            request,
            baseline: None,
            version: self.proposer.version(),
            is_serving: has_session && self.lifecycle == Lifecycle::Running,
            contacts: self.faults.contacts(),
            report: ServerReport {
                role: status.role,
                term: status.term,
                committed: status.committed,
                durable: self.raft.durable().0,
                applied: status.applied,
                problem: status.problem.as_ref().map(ToString::to_string),
                warnings: status.warnings.iter().map(ToString::to_string).collect(),
                waiting: status.waiting.as_ref().map(ToString::to_string),
                faults: status.faults.iter().map(ToString::to_string).collect(),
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

    fn members(&self) -> Vec<MemberStatus> {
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
                durable: progress.matched().0,
                since_last_contact: progress.since_last_contact(),
                needs_snapshot: progress.needs_snapshot(),
            });
        }
        peers.sort_by_key(|peer| peer.pid);
        peers
    }

    /// Returns the first problem. Those of this server come before those of the cluster, which they may cause.
    fn problem(&self, faults: &[Fault]) -> Option<Problem> {
        if self.applying.sessions().has_diverged(self.proposer.session()) {
            return Some(Problem::Diverged);
        }
        self.violations
            .problem()
            .or_else(|| {
                self.problems.own_problem(self.raft, self.applying, self.snapshots, self.space)
            })
            .or_else(|| self.members.problem(self.raft))
            .or_else(|| self.problems.cluster_problem(self.raft, self.router, faults))
    }

    fn warnings(&self) -> Vec<Warning> {
        let mut warnings = Vec::new();
        let committed = self.raft.committed_membership();
        let missing: Vec<Pid> = committed.missing_voters().collect();
        if !missing.is_empty() && !committed.awaits_voters {
            warnings.push(Warning::FewerVoters(missing));
        }
        warnings.extend(self.snapshots.warnings());
        warnings.extend(self.space.warnings(self.raft, self.router));
        if let Some(warning) = self.clock.warning(self.raft) {
            warnings.push(warning);
        }
        let different = self.divergence.unexplained(self.applying.sessions());
        if !different.is_empty() {
            warnings.push(Warning::DifferentResponses(committed.pids(different)));
        }
        warnings
    }
}
