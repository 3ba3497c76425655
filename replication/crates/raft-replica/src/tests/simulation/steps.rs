//! Checks that a leader collects the evidence for each step of a membership change before it
//! appends that step.

use std::collections::{BTreeMap, BTreeSet};

use raft_cluster::Pid;

use super::Journals;
use super::members::Members;
use super::model::Model;
use crate::consensus::Raft;
use crate::engine::packet::{Content, JoinRequest, JoinResponse, Packet};
use crate::id::{Index, LogId, MemberId};
use crate::membership::{Membership, listed_voters};

#[derive(Default)]
pub(super) struct Steps {
    /// The greatest index that any process of each member applied.
    applied: BTreeMap<MemberId, Index>,
    /// The latest version of a program with which each member asked to join.
    versions: BTreeMap<MemberId, u32>,
    /// The member that issued each challenge.
    challenges: BTreeMap<u64, MemberId>,
    /// Each challenger, with the members that answered it.
    answers: BTreeSet<(MemberId, MemberId)>,
    /// The state of each member after its previous turn or job.
    previous: BTreeMap<MemberId, Observation>,
}

#[derive(Default)]
struct Observation {
    /// The latest membership entry that the member appended as a leader.
    change: LogId,
    commit: Index,
    /// The followers that just responded and store the whole log.
    current_followers: Vec<MemberId>,
}

/// A membership that a leader just appended.
struct Step<'a> {
    raft: &'a Raft,
    model: &'a Model,
    before: &'a Membership,
    after: &'a Membership,
    index: Index,
}

impl Steps {
    pub(super) fn check(
        &mut self,
        cluster: &Journals,
        pid: Pid,
        packets: &[(Pid, Packet)],
        model: &Model,
        members: &Members,
    ) {
        let raft = cluster.raft(pid).unwrap();
        let applied = self.applied.entry(raft.id()).or_default();
        *applied = cluster.process(pid).unwrap().applied.max(*applied);
        let previous = self.previous.remove(&raft.id()).unwrap_or_default();
        for (_, packet) in packets.iter().filter(|(_, packet)| packet.from.member == raft.id()) {
            self.note(packet, raft, model, previous.commit);
        }

        let log = raft.log();
        let mut observation = Observation { commit: raft.commit(), ..Observation::default() };
        let change = LogId { term: raft.term(), index: log.membership_index() };
        if raft.is_leader() && log.get(change.index).is_some_and(|entry| entry.id == change) {
            observation.change = change;
            if change != previous.change {
                let before = log.membership_at(change.index - 1);
                let step =
                    Step { raft, model, before, after: log.membership(), index: change.index };
                let working = previous.current_followers.into_iter().chain([raft.id()]);
                let working: Vec<_> = working.filter(|id| !members.is_lost(*id)).collect();
                self.check_step(&step, &working);
            }
        }
        if !log.membership().has_reached_target() {
            let recent = cluster.settings.election_timeouts(1);
            for (id, progress) in raft.progress() {
                if progress.matched() == log.last().index && progress.since_last_contact() < recent
                {
                    observation.current_followers.push(id);
                }
            }
        }
        self.previous.insert(raft.id(), observation);
    }

    /// Follows the join protocol. `commit` is the sender's commit index before this turn.
    fn note(&mut self, packet: &Packet, raft: &Raft, model: &Model, commit: Index) {
        let sender = packet.from.member;
        match packet.content {
            Content::JoinRequest(JoinRequest { challenge, version, .. }) => {
                let latest = self.versions.entry(sender).or_default();
                *latest = version.max(*latest);
                if let Some(&challenger) = challenge.and_then(|it| self.challenges.get(&it)) {
                    self.answers.insert((challenger, sender));
                }
            }
            Content::JoinResponse(JoinResponse::Challenge(challenge)) => {
                self.challenges.insert(challenge, sender);
                let version = packet.to_member.and_then(|id| self.versions.get(&id));
                let is_too_old = version.is_some_and(|version| *version < model.version);
                let knows_version = raft.is_leader() && model.version_index <= commit;
                assert!(!(is_too_old && knows_version), "a leader admits an old program");
            }
            _ => {}
        }
    }

    /// `working` lists members that the leader certainly does not count as unfit.
    fn check_step(&self, step: &Step, working: &[MemberId]) {
        let Step { raft, before, after, .. } = *step;
        let others = after.members.keys().filter(|id| **id != raft.id());
        for id in others.filter(|id| !before.members.contains_key(id)) {
            assert!(self.answers.contains(&(raft.id(), *id)), "{id} joins without a challenge");
            assert!(!raft.log().begins_before_origin(), "{id} joins while a backup is in the log");
            let is_locked_out = self.versions[id] < after.first_program_version;
            assert!(!(before.members.is_empty() && is_locked_out), "a bootstrap locks {id} out");
        }
        if before.members.is_empty() || before.cluster != after.cluster {
            return;
        }
        let voters = after.pids(after.voters());
        let listed: Vec<Pid> = listed_voters(&after.target).collect();
        let has_majority =
            2 * listed.iter().filter(|pid| voters.contains(pid)).count() > listed.len();
        assert_eq!(after.awaits_voters, before.awaits_voters && !has_majority, "{after:?}");
        if before.members == after.members {
            return;
        }

        let writers = after.has_quorum(|id| step.has_written(id));
        assert!(writers, "no quorum of the next voters has written a canary");
        for id in after.voters().filter(|id| !before.is_voter(*id)) {
            assert!(self.has_state(id, step), "{id} is promoted without the state");
        }
        if before.voters().any(|id| working.contains(&id) && !after.is_voter(id)) {
            let has_state = after.has_quorum(|id| self.has_state(id, step));
            assert!(has_state, "a working voter leaves, but the others lack the state");
            let is_early = before.missing_voters().next().is_some();
            assert!(!is_early, "a working voter leaves before its successor votes");
        }
    }

    /// Returns whether a member applied a canary without diverging.
    fn has_state(&self, id: MemberId, step: &Step) -> bool {
        let applied = self.applied.get(&id).copied().unwrap_or(Index::ZERO);
        step.may_be_canary(applied) && !step.model.is_marked_by(id, step.raft.commit())
    }
}

impl Step<'_> {
    fn has_written(&self, id: MemberId) -> bool {
        if id == self.raft.id() {
            return self.may_be_canary(self.raft.durable());
        }
        let mut followers = self.raft.progress();
        followers.any(|(other, progress)| other == id && self.may_be_canary(progress.matched()))
    }

    /// Returns whether an entry is of this leader's term, and not before the previous membership.
    fn may_be_canary(&self, index: Index) -> bool {
        let log = self.raft.log();
        // The leader cannot tell anything about entries that it already compacted.
        let Some(term) = log.term(index) else { return index > Index::ZERO };
        let membership = log.membership_at(index.min(self.index - 1));
        term == self.raft.term() && membership.version == self.before.version
    }
}
