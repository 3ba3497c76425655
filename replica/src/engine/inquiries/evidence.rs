//! Draws conclusions from the responses to one inquiry.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_cluster::Pid;

use crate::engine::context::Context;
use crate::engine::packet::{Baseline, StatusResponse};
use crate::id::{Index, MemberId, Term};
use crate::membership::{Address, Servers};
use crate::status::{Capability, CheckError, ClusterStatus, ServerStatus, Status};

#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// The first baseline of the latest leader. Under load, no follower would reach one that moves.
    baseline: Option<Baseline>,
    responses: BTreeMap<MemberId, StatusResponse>,
}

impl Evidence {
    pub(super) fn add(&mut self, from: MemberId, mut response: StatusResponse) {
        self.baseline.take_if(|baseline| baseline.term < Term(response.report.term));
        self.baseline = self.baseline.take().or(response.baseline.take());
        if self.responses.get(&from).is_none_or(|known| known.request.sent <= response.request.sent)
        {
            self.responses.insert(from, response);
        }
    }

    /// Drops the responses of disconnected members, and those to requests before `oldest`: this process may have paused.
    pub(super) fn drop_stale(&mut self, oldest: Duration, cx: &Context) {
        self.responses.retain(|&id, response| {
            response.request.sent >= oldest
                && cx.router.pid_of(id).is_some_and(|pid| cx.router.reaches(pid))
        });
    }

    pub(super) fn has_baseline(&self) -> bool {
        self.baseline.is_some()
    }

    /// Returns whether each member is healthy, has named its problem, or will not respond.
    pub(super) fn is_complete(&self, may_respond: impl Fn(Pid) -> bool, cx: &Context) -> bool {
        cx.raft.log().membership().members.iter().all(|(&id, member)| {
            match self.responses.get(&id) {
                Some(response) => response.report.problem.is_some() || self.is_healthy(id),
                None => !may_respond(member.pid),
            }
        })
    }

    pub(super) fn ready(&self, local: &Status, cx: &Context) -> Result<(), CheckError> {
        if local.problem.is_some() || self.confirmed().is_none() {
            Err(unconfirmed(local))
        } else if !self.is_healthy(cx.raft.id()) {
            Err(CheckError::Behind)
        } else if !cx.raft.committed_membership().has_listed_role(cx.raft.id()) {
            Err(CheckError::OtherRole)
        } else {
            Ok(())
        }
    }

    pub(super) fn can_stop(&self, local: &Status, cx: &Context) -> Result<(), CheckError> {
        let baseline = self.confirmed().ok_or_else(|| unconfirmed(local))?;
        let is_other = |id| id != cx.raft.id();
        surplus(baseline, is_other).ok_or(CheckError::TooFewVoters)?;
        if surplus(baseline, |id| is_other(id) && self.is_healthy(id)).is_some() {
            return Ok(());
        }
        let unhealthy =
            baseline.voters.iter().filter(|&(_, &id)| is_other(id) && !self.is_healthy(id));
        Err(CheckError::Unhealthy(unhealthy.map(|(pid, _)| *pid).collect()))
    }

    /// Describes the latest membership in the log. After a restart, only a leader can say whether it is committed.
    pub(super) fn status(&self, local: Status, file: &Servers, cx: &Context) -> ClusterStatus {
        let (pid, membership) = (cx.router.pid(), cx.raft.log().membership());
        let from_file =
            file.iter().filter(|(other, _)| membership.target.is_empty() || **other == pid);
        let leaving =
            membership.leaving.iter().filter(|(pid, _)| membership.member_at(**pid).is_some());
        let listed: BTreeMap<_, _> = from_file.chain(leaving).chain(&membership.target).collect();
        let servers =
            listed.into_iter().map(|(pid, address)| self.server(*pid, address, cx)).collect();
        let failure_tolerance =
            self.confirmed().and_then(|baseline| surplus(baseline, |id| self.is_healthy(id)));
        ClusterStatus { pid, local, servers, failure_tolerance }
    }

    fn server(&self, pid: Pid, address: &Address, cx: &Context) -> ServerStatus {
        let membership = cx.raft.log().membership();
        let id =
            if pid == cx.router.pid() { Some(cx.raft.id()) } else { membership.member_at(pid) };
        let response = id.and_then(|id| self.responses.get(&id));
        let committed =
            self.responses.values().map(|other| other.report.committed).max().unwrap_or(0);
        let contacts =
            self.responses.values().filter_map(|other| other.contacts.get(&pid).copied());
        let logged_version = || Some(cx.applying.sessions().of(id?)?.version);
        ServerStatus {
            pid,
            url: address.url.clone(),
            member: id.is_some_and(|id| membership.members.contains_key(&id)),
            voter: id.is_some_and(|id| membership.is_voter(id)),
            capability: id.and_then(|id| self.capability(id)),
            healthy: id.is_some_and(|id| self.is_healthy(id)),
            version: response.map(|response| response.version).or_else(logged_version),
            lag: response.map(|response| committed.saturating_sub(response.report.applied)),
            since_last_contact: response.map(|_| Duration::ZERO).or(contacts.min()),
            report: response.map(|response| response.report.clone()),
        }
    }

    /// Returns the baseline if a quorum is still in its term. Then no later leader had committed anything when the
    /// inquiry began (Ongaro's thesis, §6.4).
    fn confirmed(&self) -> Option<&Baseline> {
        let baseline = self.baseline.as_ref()?;
        let is_in_term = |id| {
            self.responses
                .get(&id)
                .is_some_and(|response| Term(response.report.term) == baseline.term)
        };
        surplus(baseline, is_in_term).map(|_| baseline)
    }

    fn is_healthy(&self, id: MemberId) -> bool {
        self.capability(id) == Some(Capability::Serve)
    }

    fn capability(&self, id: MemberId) -> Option<Capability> {
        let baseline = self.confirmed()?;
        let response = self.responses.get(&id)?;
        let report = &response.report;
        // In another term, the same index may be another entry.
        if Term(report.term) != baseline.term {
            return None;
        }
        let shown =
            Capability::shown(baseline.index, Index(report.durable), Index(report.applied))?;
        if shown == Capability::Apply && response.is_serving && report.problem.is_none() {
            return Some(Capability::Serve);
        }
        Some(shown)
    }
}

/// Returns how many more voters than a quorum satisfy a condition, or `None` if they are no quorum.
fn surplus(baseline: &Baseline, condition: impl Fn(MemberId) -> bool) -> Option<usize> {
    let count = baseline.voters.values().filter(|id| condition(**id)).count();
    count.checked_sub(baseline.voters.len() / 2 + 1)
}

fn unconfirmed(local: &Status) -> CheckError {
    local.problem.clone().map_or(CheckError::Unconfirmed, CheckError::Problem)
}
