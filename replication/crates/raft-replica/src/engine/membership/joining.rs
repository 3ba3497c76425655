//! Gets a server into a cluster. A server without a leader asks the others to let it join their
//! cluster, or to bootstrap a new one together.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_cluster::Pid;

use super::applicants::Applicants;
use crate::engine::packet::{JoinRequest, JoinResponse, PeerIdentity};
use crate::engine::settings::{Settings, Setup};
use crate::engine::timer::Timer;
use crate::id::{ClusterId, MemberId};
use crate::membership::{Member, Suffrage, listed_voters};
use crate::status::{Condition, ConditionKind, list};

#[derive(Debug)]
pub(in crate::engine) struct Joining {
    settings: Settings,
    me: PeerIdentity,
    version: u32,
    /// The program version of each server that has agreed to bootstrap a cluster with this server.
    versions: BTreeMap<Pid, u32>,
    /// The pids in the configuration file: first the voters, then the permanent learners. The
    /// server with the first pid is the one that bootstraps the cluster. Servers that have equal
    /// lists therefore agree on which of them bootstraps.
    listed: Vec<Pid>,
    voters: Vec<Pid>,
    state: State,
    /// The state that this server starts in, and returns to whenever it belongs to no cluster.
    initial: State,
    /// What the last join request or response of each listed server said. Cleared whenever this
    /// server has a leader.
    heard: BTreeMap<Pid, Heard>,
    timer: Timer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The server has never stored data of a cluster, so it may take part in creating a new one.
    /// The voter with the lowest pid bootstraps the cluster once all listed servers are in this
    /// state, and have the same server list.
    MayBootstrap,
    /// The server waits for an existing cluster.
    JoinOnly,
    Joined,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Heard {
    SameList,
    OtherList,
    JoinOnly,
    Member(JoinResponse),
}

impl Joining {
    pub(super) fn new(setup: &Setup, me: PeerIdentity) -> Self {
        let voters: Vec<Pid> = listed_voters(&setup.listed).collect();
        let learners = setup.listed.keys().filter(|pid| !voters.contains(pid));
        let initial = if setup.is_join_only { State::JoinOnly } else { State::MayBootstrap };
        Self {
            settings: setup.settings.clone(),
            me,
            version: setup.version,
            versions: BTreeMap::new(),
            listed: voters.iter().chain(learners).copied().collect(),
            voters,
            state: initial,
            initial,
            heard: BTreeMap::new(),
            timer: Timer::default(),
        }
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.timer.tick(elapsed);
    }

    pub(super) fn handle_cluster(&mut self, cluster: Option<ClusterId>) {
        self.state = if cluster.is_some() { State::Joined } else { self.initial };
    }

    pub(super) fn handle_leader(&mut self) {
        self.heard.clear();
        self.timer = Timer::after(self.settings.election_timeouts(1));
    }

    pub(super) fn handle_disconnected(&mut self, pid: Pid) {
        self.heard.remove(&pid);
    }

    /// Handles the join request of a server that belongs to no cluster. Returns `true` if this
    /// server is responsible for bootstrapping the cluster, and the sender has agreed to bootstrap
    /// with the same server list.
    pub(super) fn handle_request(&mut self, from: Pid, request: &JoinRequest) -> bool {
        let heard = match &request.bootstrap {
            Some(listed) if *listed == self.listed => Heard::SameList,
            Some(_) => Heard::OtherList,
            None => Heard::JoinOnly,
        };
        self.hear(from, heard);
        let agrees = self.leads_bootstrap() && self.heard.get(&from) == Some(&Heard::SameList);
        if agrees {
            self.versions.insert(from, request.version);
        }
        agrees
    }

    /// Handles the response to a join request. If the response is a challenge, returns the request
    /// that answers it.
    pub(super) fn handle_response(
        &mut self,
        from: Pid,
        response: JoinResponse,
    ) -> Option<JoinRequest> {
        if let JoinResponse::Challenge(challenge) = response {
            return Some(self.request(Some(challenge)));
        }
        self.hear(from, Heard::Member(response));
        None
    }

    /// Returns a join request if it is time to send one. The caller sends it to all peers.
    pub(super) fn poll_request(&mut self) -> Option<JoinRequest> {
        let interval = match self.state {
            State::Joined => self.settings.election_timeouts(1),
            State::MayBootstrap | State::JoinOnly => self.settings.heartbeat_interval(),
        };
        let is_due = self.timer.fire(interval);
        is_due.then(|| self.request(None))
    }

    /// Returns the initial members of a new cluster, if this server is the one that bootstraps it,
    /// and all listed servers have agreed.
    pub(super) fn poll_bootstrap(
        &self,
        applicants: &Applicants,
    ) -> Option<BTreeMap<MemberId, Member>> {
        if !self.leads_bootstrap()
            || !self.others(|heard| heard != Some(Heard::SameList)).is_empty()
        {
            return None;
        }
        let member = |&pid: &Pid| {
            let id =
                if pid == self.me.pid { self.me.member } else { applicants.verified(pid)?.member };
            let suffrage =
                if self.voters.contains(&pid) { Suffrage::Voter } else { Suffrage::Learner };
            Some((id, Member { pid, suffrage }))
        };
        self.listed.iter().map(member).collect()
    }

    /// Returns the lowest program version among the bootstrapping servers, which becomes the
    /// version of the new cluster.
    pub(super) fn lowest_version(&self) -> u32 {
        self.versions.values().copied().fold(self.version, u32::min)
    }

    /// Returns the problem that keeps this server from forming one cluster with the other listed
    /// servers, if there is one.
    pub(in crate::engine) fn problem(&self) -> Option<Condition> {
        if self.state != State::Joined {
            return Some(self.refusal().unwrap_or_else(|| self.bootstrap_problem()));
        }
        let foreign =
            self.others(|heard| heard == Some(Heard::Member(JoinResponse::ForeignCluster)));
        if foreign.is_empty() {
            return None;
        }
        let message = format!(
            "the data directory belongs to a different cluster than the data of {}",
            list(&foreign)
        );
        Some(Condition::problem(ConditionKind::ForeignCluster, message).about(foreign))
    }

    /// Returns a problem that explains why an existing cluster has not added this server yet, based
    /// on the responses of that cluster's members. Returns `None` if no response gives a reason.
    fn refusal(&self) -> Option<Condition> {
        for heard in self.heard.values() {
            let Heard::Member(JoinResponse::TooOld(cluster)) = heard else { continue };
            let message = format!(
                "cannot join: the cluster has reached version {cluster}, but this program has version {}; start \
                 a program of version {cluster} or later",
                self.version
            );
            return Some(Condition::problem(ConditionKind::IncompatibleProgram, message));
        }
        let has_heard =
            |response| self.heard.values().any(|heard| *heard == Heard::Member(response));
        if has_heard(JoinResponse::Pending) {
            Some(waiting_for_leader())
        } else if has_heard(JoinResponse::NoLeader) {
            let message = "cannot join: the cluster has no leader; a majority of its voters must run with their data";
            Some(Condition::problem(ConditionKind::NoLeader, message))
        } else if has_heard(JoinResponse::NotListed) {
            let message = "the cluster does not list this server; add it with `reconfigure`";
            Some(Condition::problem(ConditionKind::NotListed, message))
        } else {
            None
        }
    }

    /// Returns why the listed servers do not bootstrap a cluster.
    fn bootstrap_problem(&self) -> Condition {
        let silent = self.others(|heard| heard.is_none());
        if !silent.is_empty() {
            let message = format!(
                "no answer from {}; a new cluster needs all listed servers, and an existing cluster answers only after \
                 this server was added to its configuration",
                list(&silent)
            );
            return Condition::problem(ConditionKind::NoCluster, message).about(silent);
        }
        if self.state == State::JoinOnly
            || self.heard.values().any(|heard| *heard == Heard::JoinOnly)
        {
            let message = "cannot join: no listed server has a cluster, and join-only or corrupt servers bootstrap none";
            return Condition::problem(ConditionKind::NoCluster, message);
        }
        let different = self.others(|heard| heard == Some(Heard::OtherList));
        if !different.is_empty() {
            let message = format!(
                "this server's configuration lists different servers than the configuration of {}; a new cluster \
                 needs the same list on all servers",
                list(&different)
            );
            return Condition::problem(ConditionKind::ConfigMismatch, message).about(different);
        }
        waiting_for_leader()
    }

    fn leads_bootstrap(&self) -> bool {
        self.state == State::MayBootstrap && self.voters.first() == Some(&self.me.pid)
    }

    pub(super) fn request(&self, challenge: Option<u64>) -> JoinRequest {
        let bootstrap = (self.state == State::MayBootstrap).then(|| self.listed.clone());
        JoinRequest { challenge, bootstrap, version: self.version }
    }

    fn hear(&mut self, from: Pid, heard: Heard) {
        if self.listed.contains(&from) {
            self.heard.insert(from, heard);
        }
    }

    /// Returns the other listed servers for which `condition` is true. `condition` receives what
    /// the server said in its last join request or response, or `None` if nothing was heard from
    /// the server.
    fn others(&self, condition: impl Fn(Option<Heard>) -> bool) -> Vec<Pid> {
        let others = self.listed.iter().copied().filter(|pid| *pid != self.me.pid);
        others.filter(|pid| condition(self.heard.get(pid).copied())).collect()
    }
}

fn waiting_for_leader() -> Condition {
    Condition::problem(
        ConditionKind::Joining,
        "this server is waiting for the leader to add it to the cluster",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::{election_timeouts, peer, pids, setup};
    use crate::membership::tests::{servers, voters};

    const ALL: &[u32] = &[1, 2, 3];

    fn server(pid: u32) -> Joining {
        Joining::new(&setup(pid, servers(ALL)), peer(pid, pid.into()))
    }

    fn hear(joining: &mut Joining, from: u32, list: Option<&[u32]>) -> bool {
        let request = JoinRequest { bootstrap: list.map(pids), ..joining.request(None) };
        joining.handle_request(Pid::new(from), &request)
    }

    fn verified(pids: &[u32]) -> Applicants {
        let mut applicants = Applicants::new(Duration::MAX, fastrand::Rng::with_seed(0));
        for from in pids.iter().map(|&pid| peer(pid, pid.into())) {
            let challenge = applicants.handle_request(from, None);
            applicants.handle_request(from, challenge);
        }
        applicants
    }

    #[test]
    fn a_bootstrap_needs_all_listed_servers_verified_and_with_the_same_list() {
        let mut first = server(1);
        assert_eq!([2, 3, 4].map(|pid| hear(&mut first, pid, Some(ALL))), [true, true, false]);
        assert_eq!(first.poll_bootstrap(&verified(&[2])), None);
        assert_eq!(first.poll_bootstrap(&verified(&[2, 3])), Some(voters(ALL).members));
        for list in [None, Some(&ALL[1..])] {
            assert!(!hear(&mut first, 3, list));
            assert_eq!(first.poll_bootstrap(&verified(&[2, 3])), None);
        }
    }

    #[test]
    fn only_the_lowest_pid_bootstraps_and_not_if_it_is_join_only() {
        let join_only = Setup { is_join_only: true, ..setup(1, servers(ALL)) };
        for mut joining in [server(2), Joining::new(&join_only, peer(1, 1))] {
            joining.handle_cluster(Some(ClusterId(0)));
            joining.handle_cluster(None);
            assert!(!ALL.iter().any(|&pid| hear(&mut joining, pid, Some(ALL))));
            assert_eq!(joining.poll_bootstrap(&verified(ALL)), None);
        }
    }

    #[test]
    fn a_member_asks_only_after_an_election_timeout_without_a_leader() {
        let mut joining = server(2);
        assert_eq!(joining.poll_request().unwrap().bootstrap, Some(pids(ALL)));
        joining.handle_cluster(Some(ClusterId(0)));
        joining.handle_leader();
        let request = JoinRequest { challenge: None, bootstrap: None, version: 0 };
        for expected in [None, Some(request), None] {
            joining.tick(election_timeouts(1) / 2);
            assert_eq!(joining.poll_request(), expected);
        }
    }

    #[test]
    fn the_problem_follows_the_last_messages() {
        let problem = |joining: &Joining| joining.problem().map(|it| (it.kind, it.servers));
        let mut joining = server(2);
        hear(&mut joining, 1, Some(&[1, 2]));
        hear(&mut joining, 3, Some(ALL));
        assert_eq!(problem(&joining), Some((ConditionKind::ConfigMismatch, pids(&[1]))));
        hear(&mut joining, 3, None);
        assert_eq!(problem(&joining), Some((ConditionKind::NoCluster, Vec::new())));
        joining.handle_disconnected(Pid::new(3));
        assert_eq!(problem(&joining), Some((ConditionKind::NoCluster, pids(&[3]))));
        for (response, kind) in [
            (JoinResponse::NotListed, ConditionKind::NotListed),
            (JoinResponse::NoLeader, ConditionKind::NoLeader),
            (JoinResponse::Pending, ConditionKind::Joining),
        ] {
            joining.handle_response(Pid::new(1), response);
            assert_eq!(problem(&joining), Some((kind, Vec::new())));
        }
    }
}
