//! How the members of a cluster change, one safe step at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_cluster::Pid;

use crate::consensus::message::Sender;
use crate::engine::packet::{Content, TargetRequest};
use crate::engine::{Engine, Exclusion};
use crate::membership::{Address, DiskId, Member, MemberKind, Membership, Target};
use crate::rules::Rule;

/// A member that has not answered for this time counts as unreachable.
const SILENT: Duration = Duration::from_secs(2);

/// How often a server repeats its request to the leader.
const REPEAT: Duration = Duration::from_millis(300);

/// A server without a leader asks after this time whether it was removed.
const LONELY: Duration = Duration::from_secs(2);

/// A server waits to be added as long as it says so at least this often.
const PRESENT: Duration = Duration::from_secs(1);

/// How many bytes of entries a new server may lack when it becomes a voter.
const NEARLY_ALL: usize = 8 << 20;

/// What a leader knows about the servers.
pub(super) struct View<'a> {
    pub me: Pid,
    /// Whether a member answers.
    pub answers: &'a dyn Fn(Pid) -> bool,
    /// Whether a member has nearly all entries.
    pub is_current: &'a dyn Fn(Pid) -> bool,
    /// The data folder of a server that waits to be added.
    pub newcomer: &'a dyn Fn(Pid) -> Option<DiskId>,
}

impl Membership {
    /// Returns the next step towards the target. Unreachable servers are removed first. Then new servers
    /// are added, and then the others are removed, the leader last.
    pub(super) fn next_step(&self, view: &View) -> Option<Self> {
        let is_wanted = |pid: &Pid| self.target.servers.contains(pid);
        let unwanted = || self.members.keys().copied().filter(|pid| !is_wanted(pid));
        let unreachable =
            unwanted().find(|&pid| !(view.answers)(pid) && !Rule::RemoveUnreachableFirst.is_off());
        if let Some(step) = unreachable.and_then(|pid| self.without(pid, view)) {
            return Some(step);
        }
        let is_missing = |pid: &Pid| !self.members.contains_key(pid);
        let missing = || self.target.servers.iter().copied().filter(is_missing);
        if let Some((pid, disk)) = missing().find_map(|pid| Some((pid, (view.newcomer)(pid)?))) {
            let kind =
                if Rule::LearnFirst.is_off() { MemberKind::Voter } else { MemberKind::Learner };
            return Some(self.with(pid, disk, kind));
        }
        let learners =
            || self.members.iter().filter(|(pid, _)| is_wanted(pid) && !self.is_voter(**pid));
        let is_ready = |pid: Pid| (view.answers)(pid) && (view.is_current)(pid);
        if let Some((&pid, learner)) = learners().find(|(pid, _)| is_ready(**pid)) {
            return Some(self.with(pid, learner.disk, MemberKind::Voter))
                .filter(|step| step.works(view));
        }
        if missing().next().is_some() || learners().next().is_some() {
            return None;
        }
        let last = || unwanted().find(|&pid| pid == view.me);
        let first = unwanted().find(|&pid| pid != view.me || Rule::RemoveLeaderLast.is_off());
        first.or_else(last).and_then(|pid| self.without(pid, view))
    }

    fn with(&self, pid: Pid, disk: DiskId, kind: MemberKind) -> Self {
        let mut next = self.clone();
        next.members.insert(pid, Member { disk, kind });
        next
    }

    /// Returns the members without one, if a majority of them answers.
    fn without(&self, pid: Pid, view: &View) -> Option<Self> {
        let mut next = self.clone();
        next.members.remove(&pid);
        next.works(view).then_some(next)
    }

    fn works(&self, view: &View) -> bool {
        let answers = |pid| pid == view.me || (view.answers)(pid) || Rule::KeepMajority.is_off();
        self.voters().count() > 0 && self.has_majority(answers)
    }

    /// Returns the servers of the target that have no vote yet.
    pub(super) fn missing_voters(&self) -> Vec<Pid> {
        self.target.servers.iter().copied().filter(|pid| !self.is_voter(*pid)).collect()
    }

    /// Returns whether the members are the servers of the target.
    pub(crate) fn has_reached_target(&self) -> bool {
        let voters = self.voters().count();
        voters == self.members.len() && self.members.keys().eq(self.target.servers.iter())
    }
}

/// A change that this server has asked for.
#[derive(Clone, Debug)]
pub(super) struct Reconfiguration {
    request: TargetRequest,
    next_request: Duration,
}

/// Why a change does not happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// Another change has replaced it.
    Replaced,
    /// No member would stay. The new servers would know nobody but each other, and found a new cluster.
    NobodyStays,
}

impl Engine {
    /// Makes the cluster consist of these servers. `id` is random. Ask [`reconfigured`](Self::reconfigured)
    /// for the result.
    pub(crate) fn reconfigure(&mut self, id: u64, servers: BTreeMap<Pid, Address>) {
        let before = self.consensus.log().membership().target.id;
        let request = TargetRequest { before, id, servers };
        self.reconfiguration = Some(Reconfiguration { request, next_request: Duration::ZERO });
    }

    /// Returns whether the requested change has ended.
    pub(crate) fn reconfigured(&mut self) -> Option<Result<(), Refusal>> {
        let Reconfiguration { request, .. } = self.reconfiguration.as_ref()?;
        let log = self.consensus.log();
        let membership = log.membership_at(self.consensus.commit());
        let stays = |pid: &Pid| request.servers.contains_key(pid);
        if membership.target.id != request.id && !membership.members.keys().any(stays) {
            self.reconfiguration = None;
            return Some(Err(Refusal::NobodyStays));
        }
        let result = if membership.target.id == request.id {
            membership.has_reached_target().then_some(Ok(()))
        } else {
            // The target before may not be committed yet.
            let mut known = [membership, log.membership()].into_iter();
            let is_next = known.any(|known| known.target.id == request.before);
            (!is_next).then_some(Err(Refusal::Replaced))
        };
        if result.is_some() {
            self.reconfiguration = None;
        }
        result
    }

    /// Asks the other servers whether this one was removed, if it has had no leader for long.
    pub(super) fn ask_when_lonely(&mut self) {
        if self.consensus.leader().is_some() || self.cluster.is_none() {
            self.loneliness = Duration::ZERO;
        } else if self.loneliness >= LONELY {
            self.loneliness = Duration::ZERO;
            self.addresses.try_others();
            let others = self.addresses.pids().filter(|pid| *pid != self.me.pid);
            for pid in others.collect::<Vec<_>>() {
                self.send(pid, Content::AmIRemoved);
            }
        }
    }

    /// Tells a server that it was removed, if this one leads. If the target has the server, it is added again.
    pub(super) fn answer_loneliness(&mut self, from: Sender) {
        if !self.consensus.is_leader() || !self.was_removed(from.pid) {
            return;
        }
        let is_wanted = self.consensus.log().membership().target.servers.contains(&from.pid);
        if is_wanted && !Rule::AddAgain.is_off() {
            self.newcomers.insert(from.pid, (from.disk, Duration::ZERO));
        } else {
            let index = self.consensus.commit();
            self.send(from.pid, Content::Removed { index });
        }
    }

    /// Returns whether a server is no member, and no change makes it one.
    pub(super) fn was_removed(&self, pid: Pid) -> bool {
        let log = self.consensus.log();
        let committed = log.membership_at(self.consensus.commit());
        let is_known = |membership: &Membership| membership.members.contains_key(&pid);
        !committed.members.is_empty() && !is_known(committed) && !is_known(log.membership())
    }

    /// Handles the answer that this server was removed. If its log is newer, it was added again.
    pub(super) fn note_removal(&mut self, index: u64) {
        if index >= self.consensus.log().membership_index() {
            self.exclusion = Some(Exclusion::Removed);
        }
    }

    pub(super) fn advance_changes(&mut self, elapsed: Duration) {
        self.newcomers.retain(|_, (_, silence)| {
            *silence += elapsed;
            *silence < PRESENT
        });
        if let Some(reconfiguration) = &mut self.reconfiguration {
            reconfiguration.next_request = reconfiguration.next_request.saturating_sub(elapsed);
        }
    }

    /// Asks the leader for the change, until the log has it.
    pub(super) fn request_change(&mut self) {
        let Some(leader) = self.consensus.leader() else { return };
        let target = self.consensus.log().membership().target.id;
        let Some(reconfiguration) = &mut self.reconfiguration else { return };
        if reconfiguration.next_request.is_zero() && target == reconfiguration.request.before {
            reconfiguration.next_request = REPEAT;
            let request = reconfiguration.request.clone();
            if leader == self.me.pid {
                self.take_target(request);
            } else {
                self.send(leader, Content::Target(request));
            }
        }
    }

    /// Puts a new target into the log, unless another one came first.
    pub(super) fn take_target(&mut self, request: TargetRequest) {
        let TargetRequest { before, id, servers } = request;
        let mut next = Membership::clone(self.consensus.log().membership());
        if next.target.id == before {
            next.target = Target { id, servers: servers.keys().copied().collect() };
            next.addresses.retain(|_, old| servers.values().all(|new| !new.replaces(old)));
            next.addresses.extend(servers);
            // If another change is not committed yet, the request is repeated.
            let _ = self.consensus.change_membership(next, self.clock.now());
        }
    }

    /// Takes the next step towards the target, if this server leads.
    pub(super) fn change_members(&mut self) {
        if !self.consensus.is_leader() || self.consensus.log().membership().has_reached_target() {
            return;
        }
        let log = self.consensus.log();
        // With the latest membership, a server also has the snapshot and knows all others.
        let is_current =
            |&index: &u64| index >= log.membership_index() && log.size_after(index) <= NEARLY_ALL;
        let (mut silence, mut durable) = (BTreeMap::new(), BTreeMap::new());
        for (pid, peer) in self.consensus.progress() {
            silence.insert(pid, peer.silence);
            durable.insert(pid, peer.matched);
        }
        let me = self.me.pid;
        let view = View {
            me,
            answers: &|pid| pid == me || silence.get(&pid).is_some_and(|silence| *silence < SILENT),
            is_current: &|pid| durable.get(&pid).is_some_and(is_current),
            newcomer: &|pid| self.newcomers.get(&pid).map(|(disk, _)| *disk),
        };
        if let Some(next) = self.consensus.log().membership().next_step(&view) {
            // It must wait until the step before is committed.
            let _ = self.consensus.change_membership(next, self.clock.now());
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn pids(pids: &[u32]) -> impl Iterator<Item = Pid> + Clone {
        pids.iter().copied().map(Pid::new)
    }

    fn members(voters: &[u32], target: &[u32]) -> Membership {
        let member = Member { disk: DiskId(1), kind: MemberKind::Voter };
        let members = pids(voters).map(|pid| (pid, member)).collect();
        let target = Target { id: 1, servers: pids(target).collect() };
        Membership { members, target, ..Membership::default() }
    }

    /// Takes all steps, with server 1 as the leader. Returns the voters after each one.
    fn steps(mut membership: Membership, dead: &[u32]) -> Vec<Vec<u32>> {
        let dead: Vec<Pid> = pids(dead).collect();
        let answers = |pid| !dead.contains(&pid);
        let view = View {
            me: Pid::new(1),
            answers: &answers,
            is_current: &|_| true,
            newcomer: &|_| Some(DiskId(2)),
        };
        let mut steps = Vec::new();
        while let Some(next) = membership.next_step(&view) {
            assert!(membership.is_one_step_to(&next));
            if next.voters().ne(membership.voters()) {
                steps.push(next.voters().map(Pid::as_u32).collect());
            }
            membership = next;
        }
        steps
    }

    #[test]
    pub(crate) fn a_dead_server_is_removed_before_its_successor_is_added() {
        assert_eq!(steps(members(&[1, 2, 3], &[1, 2, 4]), &[3]), [vec![1, 2], vec![1, 2, 4]]);
    }

    #[test]
    fn a_living_server_is_removed_after_its_successor_was_added() {
        assert_eq!(steps(members(&[1, 2, 3], &[1, 2, 4]), &[]), [vec![1, 2, 3, 4], vec![1, 2, 4]]);
    }

    #[test]
    pub(crate) fn a_new_server_learns_before_it_votes() {
        let (me, newcomer) = (Pid::new(1), |_| Some(DiskId(2)));
        let view = View { me, answers: &|_| true, is_current: &|_| false, newcomer: &newcomer };
        let next = members(&[1, 2], &[1, 2, 3]).next_step(&view).unwrap();
        assert!(next.members.contains_key(&Pid::new(3)) && !next.is_voter(Pid::new(3)));
        assert_eq!(next.next_step(&view), None);
    }

    #[test]
    pub(crate) fn the_leader_is_removed_last() {
        let steps = steps(members(&[1, 2, 3], &[4, 5, 6]), &[]);
        assert_eq!(steps.last().unwrap(), &[4, 5, 6]);
        assert!(steps[..steps.len() - 1].iter().all(|voters| voters.contains(&1)));
    }

    #[test]
    pub(crate) fn no_step_leaves_a_cluster_without_an_answering_majority() {
        let none: Vec<Vec<u32>> = Vec::new();
        assert_eq!(steps(members(&[1, 2, 3], &[1, 2]), &[2]), none);
        assert_eq!(steps(members(&[1, 2, 3], &[2, 3]), &[2]), none);
    }
}
