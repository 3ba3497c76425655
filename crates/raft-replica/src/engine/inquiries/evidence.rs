//! Draws conclusions from the responses to one inquiry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_cluster::Pid;

use crate::consensus::Raft;
use crate::engine::availability::{Availability, Obstacle, Voters, surplus};
use crate::engine::packet::{Baseline, PeerIdentity, StatusResponse};
use crate::engine::routing::Router;
use crate::id::{Index, MemberId, Term};
use crate::machine::Sessions;
use crate::membership::{Address, Membership, Servers, Suffrage};
use crate::status::{Capability, CheckError, ServerStatus, Status};

#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// The first baseline of the latest leader. It stays fixed, because under load no follower would reach a moving one.
    baseline: Option<Baseline>,
    responses: BTreeMap<MemberId, StatusResponse>,
    /// The members with which each respondent had no direct connection when it responded.
    unlinked: BTreeMap<MemberId, Vec<MemberId>>,
}

impl Evidence {
    pub(super) fn add(
        &mut self,
        from: MemberId,
        mut response: StatusResponse,
        unlinked: Vec<MemberId>,
    ) {
        let term = Term(response.report.term);
        if self.baseline.as_ref().is_none_or(|baseline| baseline.term < term) {
            self.baseline = response.baseline.take();
        }
        let known = self.responses.get(&from);
        if known.is_none_or(|known| known.request.sent <= response.request.sent) {
            self.responses.insert(from, response);
            self.unlinked.insert(from, unlinked);
        }
    }

    /// Adds the broken links that came with the responses. The router believes the last packet of each member, which
    /// may be old, for example if its relay was paused.
    pub(super) fn with_reported_links(&self, availability: &Availability) -> Availability {
        let mut availability = availability.clone();
        for (&member, unlinked) in &self.unlinked {
            availability.broken_links.extend(unlinked.iter().map(|&other| (member, other)));
        }
        availability
    }

    /// Drops the responses of disconnected members, and those to requests before `oldest`: this process may have paused.
    pub(super) fn drop_stale(&mut self, oldest: Duration, router: &Router) {
        self.responses
            .retain(|&id, response| response.request.sent >= oldest && router.reaches_member(id));
    }

    pub(super) fn has_baseline(&self) -> bool {
        self.baseline.is_some()
    }

    /// Returns whether each member is healthy, has named its problem, or will not respond.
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

    pub(super) fn ready(&self, local: &Status, raft: &Raft) -> Result<(), CheckError> {
        if local.problem().is_some() || self.confirmed().is_none() {
            Err(unconfirmed(local))
        } else if !self.is_healthy(raft.id()) {
            Err(CheckError::Behind)
        } else if !raft.committed_membership().has_listed_role(raft.id()) {
            Err(CheckError::OtherRole)
        } else {
            Ok(())
        }
    }

    pub(super) fn can_stop(
        &self,
        local: &Status,
        own: MemberId,
        membership: &Membership,
        availability: &Availability,
    ) -> Result<(), CheckError> {
        let voters = &self.confirmed().ok_or_else(|| unconfirmed(local))?.voters;
        self.check_without(own, voters, availability)?;

        // The leader may promote this server at any moment, and the quorum can grow with it.
        let Some(member) = membership.members.get(&own) else { return Ok(()) };
        let listed = membership.target.get(&member.pid);
        if listed.is_some_and(|address| address.suffrage == Suffrage::Voter) {
            let mut after_promotion = voters.clone();
            after_promotion.insert(member.pid, own);
            self.check_without(own, &after_promotion, availability)?;
        }
        Ok(())
    }

    /// Checks that a cluster with these voters would work without this server.
    fn check_without(
        &self,
        own: MemberId,
        voters: &Voters,
        availability: &Availability,
    ) -> Result<(), CheckError> {
        if surplus(voters, |id| id != own).is_none() {
            return Err(CheckError::TooFewVoters);
        }
        let mut others = self.respondents();
        others.remove(&own);
        let verdict = availability.check(voters, &others, |id| self.is_healthy(id));
        verdict.map_err(|obstacle| match obstacle {
            Obstacle::Unhealthy => {
                let unhealthy = voters.iter().filter(|&(_, &id)| id != own && !self.is_healthy(id));
                CheckError::Unhealthy(unhealthy.map(|(pid, _)| *pid).collect())
            }
            Obstacle::Disconnected => CheckError::OnlyRelay,
            Obstacle::LowOnSpace(voters) => CheckError::LowOnSpace(voters),
        })
    }

    pub(super) fn failure_tolerance(&self, availability: &Availability) -> Option<usize> {
        let voters = &self.confirmed()?.voters;
        availability.failure_tolerance(voters, &self.respondents(), |id| self.is_healthy(id))
    }

    fn respondents(&self) -> BTreeSet<MemberId> {
        self.responses.keys().copied().collect()
    }

    /// Describes the latest membership in the log. After a restart, only a leader can say whether it is committed.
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
            self.responses.values().map(|other| other.report.committed).max().unwrap_or(0);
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
        surplus(&baseline.voters, is_in_term).map(|_| baseline)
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
    use crate::status::{Role, ServerReport};

    const RECENT: u64 = 7;

    /// Returns the response of a member that has written and applied the log up to an index.
    fn response(term: u64, applied: u64) -> StatusResponse {
        StatusResponse {
            request: StatusRequest { inquiry: InquiryId(0), sent: Duration::ZERO, goal: None },
            baseline: None,
            version: 0,
            is_serving: true,
            contacts: BTreeMap::new(),
            report: ServerReport {
                role: Role::Follower,
                term,
                committed: applied,
                durable: applied,
                applied,
                conditions: Vec::new(),
            },
        }
    }

    /// Asks whether member 1 can stop. It leads term 2, and the members 2 and 3 respond like this.
    fn can_stop(others: [StatusResponse; 2]) -> Result<(), CheckError> {
        let voters = [1, 2, 3].map(|pid| (Pid::new(pid), MemberId(pid.into())));
        let baseline = Baseline { term: Term(2), index: Index(RECENT), voters: voters.into() };
        let mut evidence = Evidence::default();
        let of_leader = StatusResponse { baseline: Some(baseline), ..response(2, RECENT) };
        evidence.add(MemberId(1), of_leader, Vec::new());
        for (member, response) in (2..).zip(others) {
            evidence.add(MemberId(member), response, Vec::new());
        }
        let local = Status::new(Role::Leader);
        evidence.can_stop(&local, MemberId(1), &Membership::default(), &Availability::default())
    }

    #[test]
    fn a_learner_cannot_stop_if_the_quorum_needs_it_after_its_promotion() {
        let leader = [(Pid::new(1), MemberId(1))];
        let baseline = Baseline { term: Term(2), index: Index(RECENT), voters: leader.into() };
        let mut evidence = Evidence::default();
        let of_leader = StatusResponse { baseline: Some(baseline), ..response(2, RECENT) };
        evidence.add(MemberId(1), of_leader, Vec::new());
        let verdict_if_listed_as = |suffrage| {
            let mut membership = crate::membership::tests::voters(&[1, 2]);
            membership.members.get_mut(&MemberId(2)).unwrap().suffrage = Suffrage::Learner;
            let address = Address { url: "2".into(), keys: BTreeSet::new(), suffrage };
            membership.target.insert(Pid::new(2), address);
            let local = Status::new(Role::Learner);
            evidence.can_stop(&local, MemberId(2), &membership, &Availability::default())
        };
        assert_eq!(verdict_if_listed_as(Suffrage::Learner), Ok(()));
        assert_eq!(verdict_if_listed_as(Suffrage::Voter), Err(CheckError::TooFewVoters));
    }

    #[test]
    fn a_server_can_stop_only_if_a_quorum_of_the_others_has_the_baseline() {
        assert_eq!(can_stop([response(2, RECENT), response(2, RECENT)]), Ok(()));
        let verdict = can_stop([response(2, RECENT), response(2, RECENT - 1)]);
        assert_eq!(verdict, Err(CheckError::Unhealthy(vec![Pid::new(3)])));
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
