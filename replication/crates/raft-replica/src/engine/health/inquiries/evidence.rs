//! Derives the health of each member, and the answers to `ready` and `can_stop`, from the responses
//! to one inquiry (a round of status requests to all members).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_cluster::Pid;

use crate::consensus::Raft;
use crate::engine::health::availability::{Availability, Obstacle, surplus};
use crate::engine::packet::{Baseline, PeerIdentity, StatusResponse};
use crate::engine::routing::Router;
use crate::id::{MemberId, Term};
use crate::machine::Sessions;
use crate::membership::{Address, Membership, Servers};
use crate::status::{Capability, CheckError, ServerStatus, Status};

#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// The entry that a member must have applied to count as healthy. The leader names this entry
    /// in its response, and the entry stays fixed until some member reports a later term. If every
    /// response moved the baseline forward, the followers of a busy cluster would never catch up
    /// with it.
    baseline: Option<Baseline>,
    responses: BTreeMap<MemberId, StatusResponse>,
}

impl Evidence {
    pub(super) fn add(&mut self, from: MemberId, mut response: StatusResponse) {
        let term = Term(response.report.term);
        if self.baseline.as_ref().is_none_or(|baseline| baseline.term < term) {
            self.baseline = response.baseline.take();
        } else if let (Some(baseline), Some(later)) = (&mut self.baseline, &response.baseline) {
            baseline.is_changing |= later.is_changing;
        }
        let known = self.responses.get(&from);
        if known.is_none_or(|known| known.request.sent <= response.request.sent) {
            self.responses.insert(from, response);
        }
    }

    /// Drops the responses that may no longer be accurate. A response is dropped if its sender has
    /// become unreachable, or if its request is too old, which can happen when this process was
    /// paused. `oldest` is the earliest acceptable send time of a request, measured from the start
    /// of the inquiry.
    pub(super) fn drop_stale(&mut self, oldest: Duration, router: &Router) {
        self.responses
            .retain(|&id, response| response.request.sent >= oldest && router.reaches_member(id));
    }

    pub(super) fn has_baseline(&self) -> bool {
        self.baseline.is_some()
    }

    /// Returns whether there is nothing left to wait for: each member is healthy, has reported a
    /// problem, or is not expected to respond.
    pub(super) fn is_complete(
        &self,
        membership: &Membership,
        may_respond: impl Fn(Pid) -> bool,
    ) -> bool {
        membership.members.iter().all(|(&id, member)| match self.responses.get(&id) {
            Some(response) => response.report.problem().is_some() || self.is_healthy(id),
            None => !may_respond(member.pid),
        })
    }

    /// Checks that this server is ready, which requires three things. The server reports no
    /// problem. It has the `needed` capability, for example it has written a recent entry of the
    /// leader. And its role (voter or learner) is the one that the cluster's server list gives it.
    pub(super) fn ready(
        &self,
        needed: Capability,
        local: &Status,
        raft: &Raft,
    ) -> Result<(), CheckError> {
        let is_serving = self.responses.get(&raft.id()).is_some_and(|own| own.is_serving);
        if local.problem().is_some() || self.confirmed().is_none() {
            Err(unconfirmed(local))
        } else if !is_serving || self.capability(raft.id()) < Some(needed) {
            Err(CheckError::Behind)
        } else if !raft.committed_membership().has_listed_role(raft.id()) {
            Err(CheckError::OtherRole)
        } else {
            Ok(())
        }
    }

    /// Checks that the cluster would work without the member `own`.
    pub(super) fn can_stop(
        &self,
        local: &Status,
        own: MemberId,
        availability: &Availability,
    ) -> Result<(), CheckError> {
        let Baseline { voters, is_changing, .. } =
            self.confirmed().ok_or_else(|| unconfirmed(local))?;
        // Refuse to stop during a membership change. The leader could change the set of voters
        // before it notices that this server has stopped, and the new set might have no quorum
        // without this server.
        if *is_changing {
            return Err(CheckError::MembershipChange);
        }
        if surplus(voters, |id| id != own).is_none() {
            return Err(CheckError::TooFewVoters);
        }
        let mut present = self.respondents();
        present.remove(&own);
        let availability =
            Availability { broken_links: self.unproven_links(), ..availability.clone() };
        let verdict = availability.check(voters, &present, |id| self.is_healthy(id));
        verdict.map_err(|obstacle| match obstacle {
            Obstacle::Unhealthy => {
                let unhealthy = voters.iter().filter(|&(_, &id)| id != own && !self.is_healthy(id));
                CheckError::Unhealthy(unhealthy.map(|(pid, _)| *pid).collect())
            }
            Obstacle::Disconnected => CheckError::OnlyRelay,
            Obstacle::LowOnSpace(voters) => CheckError::LowOnSpace(voters),
        })
    }

    /// Returns the links that are not known to carry large packets. Members test their links by
    /// sending each other large packets, called link tests. The result contains the pair `(a, b)`
    /// if both members have responded to the inquiry, but `a` has not recently received a link test
    /// from `b`.
    fn unproven_links(&self) -> BTreeSet<(MemberId, MemberId)> {
        let mut links = BTreeSet::new();
        for (&member, response) in &self.responses {
            let unheard = self.responses.keys().filter(|id| !response.link_tests_from.contains(id));
            links.extend(unheard.map(|&other| (member, other)));
        }
        links
    }

    pub(super) fn failure_tolerance(&self, availability: &Availability) -> Option<usize> {
        let voters = &self.confirmed()?.voters;
        availability.failure_tolerance(voters, &self.respondents(), |id| self.is_healthy(id))
    }

    fn respondents(&self) -> BTreeSet<MemberId> {
        self.responses.keys().copied().collect()
    }

    /// Returns the status of each server. The servers are taken from the latest membership in the
    /// log, even if it is uncommitted. This is because a restarted server does not know which
    /// entries are committed until it hears from a leader, so its committed membership can be
    /// outdated.
    pub(super) fn servers(
        &self,
        me: PeerIdentity,
        file: &Servers,
        membership: &Membership,
        sessions: &Sessions,
    ) -> Vec<ServerStatus> {
        let from_file =
            file.iter().filter(|(pid, _)| membership.target.is_empty() || **pid == me.pid);
        let leaving =
            membership.leaving.iter().filter(|(pid, _)| membership.member_at(**pid).is_some());
        let listed: BTreeMap<_, _> = from_file.chain(leaving).chain(&membership.target).collect();
        let mut servers = Vec::new();
        for (&pid, address) in listed {
            let id = if pid == me.pid { Some(me.member) } else { membership.member_at(pid) };
            servers.push(self.server(pid, id, address, membership, sessions));
        }
        servers
    }

    fn server(
        &self,
        pid: Pid,
        id: Option<MemberId>,
        address: &Address,
        membership: &Membership,
        sessions: &Sessions,
    ) -> ServerStatus {
        let response = id.and_then(|id| self.responses.get(&id));
        let committed =
            self.responses.values().map(|other| other.report.committed).max().unwrap_or_default();
        let contacts =
            self.responses.values().filter_map(|other| other.contacts.get(&pid).copied());
        let logged_version = || Some(sessions.of(id?)?.version);
        ServerStatus {
            pid,
            url: address.url.clone(),
            member: id.is_some_and(|id| membership.members.contains_key(&id)),
            voter: id.is_some_and(|id| membership.is_voter(id)),
            capability: id.and_then(|id| self.capability(id)),
            healthy: id.is_some_and(|id| self.is_healthy(id)),
            version: response.map(|response| response.version).or_else(logged_version),
            lag: response.map(|response| committed.entries_since(response.report.applied)),
            since_last_contact: response.map(|_| Duration::ZERO).or(contacts.min()),
            report: response.map(|response| response.report.clone()),
        }
    }

    /// Returns the baseline (the entry that healthy members must have reached) if it is known to
    /// come from a current leader, and not from a deposed one. That is known once a quorum of the
    /// voters has responded with the same term as that leader, because no later leader can then
    /// have committed anything before the inquiry began. Linearizable reads use the same argument
    /// (Ongaro's thesis, §6.4).
    fn confirmed(&self) -> Option<&Baseline> {
        let baseline = self.baseline.as_ref()?;
        let is_in_term = |id| {
            self.responses
                .get(&id)
                .is_some_and(|response| Term(response.report.term) == baseline.term)
        };
        surplus(&baseline.voters, is_in_term).map(|_| baseline)
    }

    fn is_healthy(&self, id: MemberId) -> bool {
        self.capability(id) == Some(Capability::Serve)
    }

    fn capability(&self, id: MemberId) -> Option<Capability> {
        let baseline = self.confirmed()?;
        let response = self.responses.get(&id)?;
        let report = &response.report;
        // Compare the member's indices with the baseline entry only if the member is in the same
        // term as the leader that chose that entry. In another term, the member may have a
        // different entry at the same index.
        if Term(report.term) != baseline.term {
            return None;
        }
        let shown =
            Capability::shown(baseline.index, report.durable.into(), report.applied.into())?;
        if shown == Capability::Apply && response.is_serving && report.problem().is_none() {
            return Some(Capability::Serve);
        }
        Some(shown)
    }
}

fn unconfirmed(local: &Status) -> CheckError {
    local.problem().cloned().map_or(CheckError::Unconfirmed, CheckError::Problem)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::packet::{InquiryId, StatusRequest};
    use crate::id::Index;
    use crate::position::LogPosition;
    use crate::status::{Role, ServerReport};

    const RECENT: u64 = 7;

    /// Returns the response of a member that wrote and applied the log up to an index.
    fn response(term: u64, applied: u64) -> StatusResponse {
        StatusResponse {
            request: StatusRequest {
                inquiry: InquiryId(0),
                sent: Duration::ZERO,
                goal: None,
                tests_links: false,
            },
            baseline: None,
            version: 0,
            is_serving: true,
            contacts: BTreeMap::new(),
            link_tests_from: [1, 2, 3].map(MemberId).into(),
            report: ServerReport {
                role: Role::Follower,
                term,
                committed: LogPosition(applied),
                durable: LogPosition(applied),
                applied: LogPosition(applied),
                conditions: Vec::new(),
            },
        }
    }

    /// Asks whether member 1, which leads term 2, can stop if the members 2 and 3 respond like
    /// this.
    fn can_stop(others: [StatusResponse; 2]) -> Result<(), CheckError> {
        let voters = (1..=3).map(|pid| (Pid::new(pid), MemberId(pid.into()))).collect();
        let baseline = Baseline { term: Term(2), index: Index(RECENT), voters, is_changing: false };
        let mut evidence = Evidence { baseline: Some(baseline), ..Evidence::default() };
        evidence.add(MemberId(1), response(2, RECENT));
        for (member, response) in (2..).zip(others) {
            evidence.add(MemberId(member), response);
        }
        evidence.can_stop(&Status::new(Role::Leader), MemberId(1), &Availability::default())
    }

    #[test]
    fn a_link_counts_only_if_link_tests_crossed_it_in_both_directions() {
        let unheard = StatusResponse { link_tests_from: vec![MemberId(1)], ..response(2, RECENT) };
        assert_eq!(can_stop([response(2, RECENT), unheard]), Err(CheckError::OnlyRelay));
    }

    #[test]
    fn a_server_can_stop_only_if_a_quorum_of_the_others_has_the_baseline() {
        assert_eq!(can_stop([response(2, RECENT), response(2, RECENT)]), Ok(()));
        let verdict = can_stop([response(2, RECENT), response(2, RECENT - 1)]);
        assert_eq!(verdict, Err(CheckError::Unhealthy(vec![Pid::new(3)])));
    }

    #[test]
    fn a_change_that_resumes_during_the_inquiry_forbids_the_stop() {
        let voters = BTreeMap::new();
        let baseline = Baseline { term: Term(2), index: Index(RECENT), voters, is_changing: true };
        let resumed = StatusResponse { baseline: Some(baseline), ..response(2, RECENT) };
        assert_eq!(can_stop([resumed, response(2, RECENT)]), Err(CheckError::MembershipChange));
    }

    #[test]
    fn the_same_index_in_an_earlier_term_is_no_evidence() {
        let verdict = can_stop([response(2, RECENT), response(1, RECENT)]);
        assert_eq!(verdict, Err(CheckError::Unhealthy(vec![Pid::new(3)])));
    }

    #[test]
    fn a_later_term_voids_the_baseline() {
        let verdict = can_stop([response(2, RECENT), response(3, RECENT)]);
        assert_eq!(verdict, Err(CheckError::Unconfirmed));
    }
}
