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
use crate::membership::{Address, Membership, Servers, listed_voters};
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
        // A member reports only on those that its log names, so two that are behind may know nothing of each other.
        let behind = self.responses.keys().copied().filter(|id| self.capability(*id).is_none());
        for member in behind.clone() {
            availability.broken_links.extend(behind.clone().map(|other| (member, other)));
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

    /// Returns whether each member is healthy, reported its problem, or will not respond.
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

    /// Checks that the cluster would work without this server, now and after the next step of a membership change. The
    /// leader may take that step before it notices the stop.
    pub(super) fn can_stop(
        &self,
        local: &Status,
        own: MemberId,
        membership: &Membership,
        availability: &Availability,
        is_reachable: impl Fn(MemberId) -> bool,
    ) -> Result<(), CheckError> {
        let voters = &self.confirmed().ok_or_else(|| unconfirmed(local))?.voters;
        check_without(own, voters, self.respondents(), availability, |id| self.is_healthy(id))?;

        for next in next_voters(voters, membership, is_reachable) {
            // A learner is promoted only once it works, and its response may still be on the way.
            let promoted =
                next.iter().find(|(pid, _)| !voters.contains_key(pid)).map(|(_, id)| *id);
            let works = |id| id == own || Some(id) == promoted || self.is_healthy(id);
            let mut present = self.respondents();
            present.extend(promoted);
            let is_possible = availability.check(&next, &present, works).is_ok();
            if is_possible {
                check_without(own, &next, present, availability, works)?;
            }
        }
        Ok(())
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

/// Checks that a cluster with these voters would work without the member `own`.
fn check_without(
    own: MemberId,
    voters: &Voters,
    mut present: BTreeSet<MemberId>,
    availability: &Availability,
    works: impl Fn(MemberId) -> bool,
) -> Result<(), CheckError> {
    if surplus(voters, |id| id != own).is_none() {
        return Err(CheckError::TooFewVoters);
    }
    present.remove(&own);
    let verdict = availability.check(voters, &present, &works);
    verdict.map_err(|obstacle| match obstacle {
        Obstacle::Unhealthy => {
            let unhealthy = voters.iter().filter(|&(_, &id)| id != own && !works(id));
            CheckError::Unhealthy(unhealthy.map(|(pid, _)| *pid).collect())
        }
        Obstacle::Disconnected => CheckError::OnlyRelay,
        Obstacle::LowOnSpace(voters) => CheckError::LowOnSpace(voters),
    })
}

/// Returns the sets of voters that one step towards the target can lead to. The leader takes away a working voter only
/// after all promotions.
fn next_voters(
    voters: &Voters,
    membership: &Membership,
    is_reachable: impl Fn(MemberId) -> bool,
) -> Vec<Voters> {
    let listed: Vec<Pid> = listed_voters(&membership.target).collect();
    let missing: Vec<Pid> =
        listed.iter().copied().filter(|pid| !voters.contains_key(pid)).collect();
    let mut sets = Vec::new();
    for &pid in &missing {
        if let Some(id) = membership.member_at(pid).filter(|id| is_reachable(*id)) {
            let mut after_promotion = voters.clone();
            after_promotion.insert(pid, id);
            sets.push(after_promotion);
        }
    }
    if missing.is_empty() && !listed.is_empty() {
        for pid in voters.keys().filter(|pid| !listed.contains(pid)) {
            let mut after_removal = voters.clone();
            after_removal.remove(pid);
            sets.push(after_removal);
        }
    }
    sets
}

fn unconfirmed(local: &Status) -> CheckError {
    local.problem().cloned().map_or(CheckError::Unconfirmed, CheckError::Problem)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::membership::target::with_target;
    use crate::engine::packet::{InquiryId, StatusRequest};
    use crate::membership::Suffrage;
    use crate::membership::tests::{servers, voters};
    use crate::status::{Role, ServerReport};

    const RECENT: u64 = 7;

    /// Returns the response of a member that wrote and applied the log up to an index.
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

    /// Returns the responses of some members that are up to date. Member 1 leads term 2, with the voters up to `last`.
    fn evidence(last: u32, respondents: &[u64]) -> Evidence {
        let voters = (1..=last).map(|pid| (Pid::new(pid), MemberId(pid.into()))).collect();
        let baseline = Baseline { term: Term(2), index: Index(RECENT), voters };
        let mut evidence = Evidence { baseline: Some(baseline), ..Evidence::default() };
        for &member in respondents {
            evidence.add(MemberId(member), response(2, RECENT), Vec::new());
        }
        evidence
    }

    fn ask(evidence: &Evidence, own: u64, membership: &Membership) -> Result<(), CheckError> {
        let local = Status::new(Role::Follower);
        let availability = evidence.with_reported_links(&Availability::default());
        evidence.can_stop(&local, MemberId(own), membership, &availability, |_| true)
    }

    /// Asks whether member 1 can stop, if the members 2 and 3 respond like this.
    fn can_stop(others: [StatusResponse; 2]) -> Result<(), CheckError> {
        let mut evidence = evidence(3, &[1]);
        for (member, response) in (2..).zip(others) {
            evidence.add(MemberId(member), response, Vec::new());
        }
        ask(&evidence, 1, &voters(&[1, 2, 3]))
    }

    #[test]
    fn a_learner_cannot_stop_if_the_quorum_needs_it_after_its_promotion() {
        let verdict_if_listed_as = |suffrage| {
            let mut membership = voters(&[1, 2]);
            membership.members.get_mut(&MemberId(2)).unwrap().suffrage = Suffrage::Learner;
            membership.target.get_mut(&Pid::new(2)).unwrap().suffrage = suffrage;
            ask(&evidence(1, &[1]), 2, &membership)
        };
        assert_eq!(verdict_if_listed_as(Suffrage::Learner), Ok(()));
        assert_eq!(verdict_if_listed_as(Suffrage::Voter), Err(CheckError::TooFewVoters));
    }

    #[test]
    fn the_only_relay_of_a_learner_cannot_stop_before_its_promotion() {
        let mut evidence = evidence(3, &[1, 2, 3]);
        let growing = voters(&[1, 2, 3, 4]);
        assert_eq!(ask(&evidence, 3, &growing), Ok(()));
        for member in [1, 2] {
            evidence.add(MemberId(member), response(2, RECENT), vec![MemberId(4)]);
        }
        assert_eq!(ask(&evidence, 3, &growing), Err(CheckError::OnlyRelay));

        let local = Status::new(Role::Follower);
        let availability = evidence.with_reported_links(&Availability::default());
        let is_reachable = |id| id != MemberId(4);
        let verdict = evidence.can_stop(&local, MemberId(3), &growing, &availability, is_reachable);
        assert_eq!(verdict, Ok(()), "a learner that is down is not promoted");
    }

    #[test]
    fn a_voter_cannot_stop_if_the_quorum_needs_it_after_a_removal() {
        let towards = |target| with_target(&voters(&[1, 2, 3]), servers(target));
        let complete = evidence(3, &[1, 2, 3]);
        assert_eq!(ask(&complete, 3, &towards(&[2, 3])), Err(CheckError::TooFewVoters));
        assert_eq!(ask(&complete, 1, &towards(&[2, 3])), Ok(()));
        assert_eq!(ask(&complete, 3, &towards(&[2, 3, 4])), Ok(()), "server 4 must join first");
        let verdict = ask(&evidence(3, &[1, 2, 4]), 4, &towards(&[2, 3]));
        assert_eq!(verdict, Ok(()), "the removal waits for server 3 anyway");
    }

    #[test]
    fn two_members_without_a_log_are_no_chain_of_relays() {
        let verdict_if_learners_have = |applied| {
            let mut evidence = evidence(3, &[1]);
            evidence.add(MemberId(2), response(2, RECENT), vec![MemberId(3), MemberId(4)]);
            evidence.add(MemberId(3), response(2, RECENT), vec![MemberId(2), MemberId(5)]);
            evidence.add(MemberId(4), response(2, applied), Vec::new());
            evidence.add(MemberId(5), response(2, applied), Vec::new());
            ask(&evidence, 1, &voters(&[1, 2, 3]))
        };
        assert_eq!(verdict_if_learners_have(RECENT), Ok(()));
        assert_eq!(verdict_if_learners_have(0), Err(CheckError::OnlyRelay));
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
