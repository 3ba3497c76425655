//! Describes the engine to its operator, and to the other members.

use std::time::Duration;

use raft_cluster::Pid;

use super::lifecycle::Lifecycle;
use super::membership::dry_run;
use super::packet::{Baseline, Content, Goal, PeerIdentity, StatusRequest, StatusResponse};
use super::{Engine, Question, TransportFault};
use crate::entry::Payload;
use crate::membership::Servers;
use crate::status::{
    ClusterStatus, Plan, Problem, ReconfigureError, ServerReport, Status, Warning,
};

impl Engine {
    pub(crate) fn status(&self) -> Status {
        let Self { cx, members, problems, .. } = self;
        let membership = cx.raft.log().membership();
        let diverged = self.has_diverged().then_some(Problem::Diverged);
        let problem = diverged
            .or_else(|| problems.own_problem(cx, &self.snapshots))
            .or_else(|| members.problem(&cx.raft));
        let faults = self.faults.current(cx);
        Status {
            snapshot: self.snapshots.compaction().latest_index().0,
            pending: self.proposer.pending(),
            free_bytes: self.space.free_bytes(),
            waiting: members.waiting(&cx.raft, cx.applying.sessions()),
            config_mismatches: members.addresses().mismatches(),
            diverged: membership.pids(cx.applying.sessions().diverged()),
            problem: problem.or_else(|| problems.cluster_problem(cx, &faults)),
            warnings: self.warnings(),
            faults,
            ..cx.status()
        }
    }

    fn warnings(&self) -> Vec<Warning> {
        let mut warnings = Vec::new();
        let committed = self.raft().committed_membership();
        let missing: Vec<Pid> = committed.missing_voters().collect();
        if !missing.is_empty() && !committed.awaits_voters {
            warnings.push(Warning::FewerVoters(missing));
        }
        warnings.extend(self.snapshots.warnings());
        warnings.extend(self.space.warnings(&self.cx));
        warnings.extend(self.cx.clock.warning(self.raft()));
        warnings.extend(self.faults.survivor(committed));
        let different = self.divergence.unexplained(self.cx.applying.sessions());
        if !different.is_empty() {
            warnings.push(Warning::DifferentResponses(committed.pids(different)));
        }
        warnings
    }

    /// Begins an inquiry. Returns its id in the answers of the output.
    pub(crate) fn inquire(&mut self, question: Question, timeout: Duration) -> u64 {
        self.inquiries.begin(question, timeout)
    }

    /// Returns the committed target.
    pub(crate) fn target(&self) -> Servers {
        self.raft().committed_membership().target.clone()
    }

    /// Returns the steps towards a target, without taking any.
    pub(crate) fn plan(
        &self,
        servers: Servers,
        status: &ClusterStatus,
    ) -> Result<Plan, ReconfigureError> {
        dry_run(servers, status, &self.cx)
    }

    pub(crate) fn handle_transport_fault(&mut self, fault: TransportFault) {
        self.faults.handle_transport_fault(fault);
    }

    pub(super) fn handle_status_request(&mut self, from: PeerIdentity, request: StatusRequest) {
        let response = self.status_response(request);
        self.cx.router.respond(from, Content::StatusResponse(response.into()));
    }

    pub(super) fn poll_inquiries(&mut self) {
        if self.inquiries.is_empty() {
            return;
        }
        for request in self.inquiries.poll_requests(&mut self.cx) {
            let response = self.status_response(request);
            self.inquiries.handle_response(self.cx.raft.id(), response);
        }
        self.inquiries.poll_answers(&self.status(), self.members.addresses().file(), &mut self.cx);
    }

    fn status_response(&mut self, request: StatusRequest) -> StatusResponse {
        let Status { role, term, problem, warnings, waiting, faults, .. } = self.status();
        let has_session = self.cx.applying.sessions().get(self.session()).is_some();
        StatusResponse {
            request,
            baseline: request.goal.and_then(|goal| self.baseline(goal)),
            version: self.proposer.version(),
            is_serving: has_session && self.lifecycle == Lifecycle::Running,
            contacts: self.faults.contacts(),
            report: ServerReport {
                role,
                term,
                committed: self.raft().commit().0,
                durable: self.raft().durable().0,
                applied: self.cx.applying.applied().0,
                problem: problem.map(|problem| problem.to_string()),
                warnings: warnings.iter().map(ToString::to_string).collect(),
                waiting: waiting.map(|waiting| waiting.to_string()),
                faults: faults.iter().map(ToString::to_string).collect(),
            },
        }
    }

    /// Returns a baseline if this server leads.
    fn baseline(&mut self, goal: Goal) -> Option<Baseline> {
        let index = match goal {
            Goal::Committed if self.raft().is_leader() && self.raft().is_caught_up() => {
                self.raft().commit()
            }
            Goal::Probe if self.accepts_proposals() => {
                let now = self.cx.entry_time();
                self.cx.raft.propose(Payload::Noop, now)
            }
            Goal::Committed | Goal::Probe => return None,
        };
        let membership = self.raft().log().membership();
        let voters = membership.voters().map(|id| (membership.members[&id].pid, id)).collect();
        Some(Baseline { term: self.raft().term(), index, voters })
    }
}
