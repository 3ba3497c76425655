//! Checks that only servers that really respond differently are reported or marked.

use std::collections::BTreeSet;

use raft_cluster::Pid;

use super::Journals;
use crate::id::SessionId;
use crate::membership::Membership;
use crate::status::ConditionKind;

#[derive(Default)]
pub(super) struct Divergence {
    /// The processes whose `apply` is not deterministic.
    faulty: BTreeSet<SessionId>,
    /// The servers that ever ran such a process, were marked, or ran the old program, whose
    /// responses differ.
    dissenters: BTreeSet<Pid>,
}

impl Divergence {
    pub(super) fn is_faulty(&self, session: SessionId) -> bool {
        self.faulty.contains(&session)
    }

    pub(super) fn handle_fault(&mut self, pid: Pid, session: SessionId) {
        self.faulty.insert(session);
        self.dissenters.insert(pid);
    }

    pub(super) fn handle_old_program(&mut self, pid: Pid) {
        self.dissenters.insert(pid);
    }

    pub(super) fn check_mark(&mut self, session: SessionId, membership: &Membership) {
        // A single voter is a quorum, so it outvotes a correct learner.
        let has_faulty_quorum = membership.voters().count() == 1 && !self.faulty.is_empty();
        assert!(self.is_faulty(session) || has_faulty_quorum, "a correct server is marked");
        self.dissenters.extend(membership.pids([session.member]));
    }

    pub(super) fn check_reports(&self, cluster: &Journals) {
        for pid in cluster.pids().into_iter().filter(|pid| !self.dissenters.contains(pid)) {
            for report in cluster.raised(pid, ConditionKind::Diverged) {
                let is_true = report.servers.iter().any(|other| self.dissenters.contains(other));
                assert!(is_true, "a false alarm at server {pid}: {report}");
            }
        }
    }
}
