//! Finds out which members work before each step of a membership change, so that the leader never
//! takes a step that leaves the cluster without a working quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::applicants::Applicants;
use super::plan::{Survey, Waiting, next_step};
use crate::consensus::Raft;
use crate::engine::health::Availability;
use crate::engine::settings::Settings;
use crate::id::{Index, LogId, MemberId};
use crate::machine::Sessions;
use crate::membership::Membership;
use crate::status::Capability;

/// The bounds of a canary's lifetime, in election timeouts. A canary is a log entry with which the
/// leader tests whether the members can write and apply entries. The leader relies on the test's
/// result only during the canary's lifetime.
const MIN_LIFETIME: u32 = 4;
const MAX_LIFETIME: u32 = 128;

/// Determines the [`Capability`] of each member with a *canary*, which is a recent log entry of
/// this leader. A member proves that it works by writing and applying the canary. Responses to
/// heartbeats are no such proof, because a server still sends them while its disk or its state
/// machine hangs.
#[derive(Debug)]
pub(super) struct Reconfigurer {
    settings: Settings,
    /// The entry with which the leader is currently testing the members. This field is set just
    /// before the engine appends that entry to the log. A canary from an earlier term may remain
    /// here, but is ignored.
    canary: Option<Canary>,
    /// The applied index that each member last reported since the canary was appended. The index
    /// can decrease, because a restarted member applies its log again.
    applied: BTreeMap<MemberId, Index>,
}

#[derive(Clone, Copy, Debug)]
struct Canary {
    entry: LogId,
    age: Duration,
    lifetime: Duration,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Done,
    Wait(Waiting),
    /// Append an empty entry to test which members can write and apply it, and pass that entry to
    /// [`Reconfigurer::handle_canary`].
    Canary,
    /// Append this membership, and pass its entry to [`Reconfigurer::handle_step`].
    Step(Membership),
}

impl Reconfigurer {
    pub(super) fn new(settings: Settings) -> Self {
        Self { settings, canary: None, applied: BTreeMap::new() }
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        if let Some(canary) = &mut self.canary {
            canary.age += elapsed;
        }
    }

    /// Records how far a member applied the log.
    pub(super) fn handle_applied(&mut self, member: MemberId, index: Index, raft: &Raft) {
        if self.canary.is_some() && raft.log().membership().members.contains_key(&member) {
            self.applied.insert(member, index);
        }
    }

    /// Records a new canary, the entry that members must write and apply to show that they work. If
    /// the previous canary expired recently, the new canary's lifetime is twice as long, so that
    /// even slow servers eventually pass the test.
    pub(super) fn handle_canary(&mut self, entry: LogId) {
        let min = self.settings.election_timeouts(MIN_LIFETIME);
        let max = self.settings.election_timeouts(MAX_LIFETIME);
        let expired =
            self.canary.filter(|canary| canary.age >= canary.lifetime && canary.age < max);
        let lifetime = expired.map_or(min, |canary| max.min(2 * canary.lifetime));
        self.canary = Some(Canary { entry, age: Duration::ZERO, lifetime });
        self.applied.clear();
    }

    /// Records that the leader is appending `entry`, a step of the membership change. This entry
    /// becomes the new canary (the entry that members must write and apply to show that they work),
    /// so the next step needs no separate test entry.
    pub(super) fn handle_step(&mut self, entry: LogId) {
        self.canary = self.canary.map(|canary| Canary { entry, age: Duration::ZERO, ..canary });
    }

    /// Discards the canary, because the membership needs no further change.
    pub(super) fn handle_done(&mut self) {
        self.canary = None;
        self.applied.clear();
    }

    /// Returns whether the membership change is stuck: this leader's test entry (the canary) has
    /// expired without leading to a step. The leader must then append a new canary before it can
    /// take any step.
    pub(super) fn is_stuck(&self, raft: &Raft) -> bool {
        self.canary.is_some_and(|it| it.entry.term == raft.term() && it.age >= it.lifetime)
    }

    /// Returns what this leader does next to move the membership towards its target.
    pub(super) fn decide(
        &self,
        availability: &Availability,
        raft: &Raft,
        applicants: &Applicants,
        sessions: &Sessions,
    ) -> Decision {
        let current = raft.log().membership();
        let has_loss = raft.progress().any(|(_, progress)| progress.has_lost_entries());
        if current.has_reached_target() && applicants.is_empty() && !has_loss {
            return Decision::Done;
        }
        let canary = self.canary.filter(|Canary { entry, .. }| {
            entry.term == raft.term() && entry.index >= raft.log().membership_index()
        });
        let mut survey = self.survey(availability, raft, applicants, canary);
        survey.distrust(sessions.diverged());
        match (next_step(current, &survey), canary) {
            (Ok(None), _) => Decision::Done,
            (Ok(Some(next)), Some(canary)) if canary.age < canary.lifetime => Decision::Step(next),
            (Err(waiting), Some(_)) => Decision::Wait(waiting),
            (Ok(Some(_)) | Err(_), _) => Decision::Canary,
        }
    }

    fn survey(
        &self,
        availability: &Availability,
        raft: &Raft,
        applicants: &Applicants,
        canary: Option<Canary>,
    ) -> Survey {
        let current = raft.log().membership();
        let is_new = |id| !current.members.contains_key(&id) && !current.removed.contains(&id);
        let applicant = |pid| applicants.verified(pid).filter(|applicant| is_new(applicant.member));
        let shown = |id, durable| {
            let applied = self.applied.get(&id).copied().unwrap_or(Index::ZERO);
            Capability::shown(canary?.entry.index, durable, applied)
        };
        let is_late = canary.is_some_and(|canary| canary.age >= canary.lifetime / 2);

        let mut survey = Survey {
            leader: raft.id(),
            capabilities: BTreeMap::new(),
            unfit: BTreeSet::new(),
            lost: BTreeSet::new(),
            applicants: BTreeMap::new(),
            availability: availability.clone(),
        };
        if let Some(capability) = shown(raft.id(), raft.durable()) {
            survey.capabilities.insert(raft.id(), capability);
        }
        for (id, progress) in raft.progress() {
            let silent_for = progress.since_last_contact();
            let is_silent = silent_for >= self.settings.peer_timeout();
            // A member counts as replaced if its server has come back with an empty data directory,
            // and asks to join under a new member id. Believe such a request only if the member is
            // silent, and the applicant has echoed a random challenge that was issued after the
            // member's last response. Otherwise the request could be an old, delayed packet, and
            // would evict a healthy member.
            let successor = current.members.get(&id).and_then(|member| applicant(member.pid));
            let is_replaced = is_silent && successor.is_some_and(|new| new.age <= silent_for);
            if is_replaced || progress.has_lost_entries() {
                survey.lost.insert(id);
            } else if is_silent {
                survey.unfit.insert(id);
            } else if let Some(capability) = shown(id, progress.matched()) {
                survey.capabilities.insert(id, capability);
            } else if is_late {
                survey.unfit.insert(id);
            }
        }
        for &pid in current.target.keys() {
            if let Some(applicant) = applicant(pid) {
                survey.applicants.insert(pid, applicant.member);
            }
        }
        survey
    }
}

#[cfg(test)]
impl Reconfigurer {
    pub(super) fn check_invariants(&self, raft: &Raft) {
        let Some(Canary { entry, .. }) = self.canary else {
            return assert!(self.applied.is_empty(), "evidence outlives its canary");
        };
        if raft.is_leader() && entry.term == raft.term() && entry.index > raft.log().start().index {
            assert_eq!(raft.log().term(entry.index), Some(entry.term), "the log lacks the canary");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::{Body, Message};
    use crate::engine::membership::target::with_target;
    use crate::engine::tests::{election_timeouts, flush, leader, peer, pids};
    use crate::entry::Payload;
    use crate::id::Term;
    use crate::membership::tests::{servers, voters};
    use crate::timestamp::Timestamp;

    /// The leader of the voters 1, 2 and 3.
    struct Leader {
        raft: Raft,
        reconfigurer: Reconfigurer,
        applicants: Applicants,
    }

    impl Leader {
        fn towards(target: &[u32]) -> Self {
            Self {
                raft: leader(with_target(&voters(&[1, 2, 3]), servers(target))),
                reconfigurer: Reconfigurer::new(Settings::default()),
                applicants: Applicants::new(Duration::MAX, fastrand::Rng::with_seed(0)),
            }
        }

        fn decide(&self) -> Decision {
            self.reconfigurer.decide(
                &Availability::default(),
                &self.raft,
                &self.applicants,
                &Sessions::default(),
            )
        }

        fn removes(&self, member: u64) -> bool {
            matches!(self.decide(), Decision::Step(next) if next.removed.contains(&MemberId(member)))
        }

        fn canary(&mut self) {
            assert_eq!(self.decide(), Decision::Canary);
            self.raft.propose(Payload::Noop, Timestamp(0));
            self.reconfigurer.handle_canary(self.raft.log().last());
        }

        fn acknowledge(&mut self, member: u64, durable: LogId) {
            let body = Body::AppendEntriesResponse { received: durable.index, durable };
            self.raft.handle_message(MemberId(member), Message { term: Term(1), body });
            flush(&mut self.raft);
        }

        fn replicate_to(&mut self, member: u64) {
            self.acknowledge(member, LogId::default());
            self.acknowledge(member, self.raft.log().last());
            for id in [1, member] {
                self.reconfigurer.handle_applied(MemberId(id), self.raft.commit(), &self.raft);
            }
        }

        /// Lets election timeouts pass while some members answer without writing anything.
        fn wait(&mut self, count: u32, answering: &[u64]) {
            for _ in 0..count {
                self.raft.tick(election_timeouts(1));
                self.reconfigurer.tick(election_timeouts(1));
                self.applicants.tick(election_timeouts(1));
                for &id in answering {
                    self.acknowledge(id, LogId::default());
                }
            }
        }

        fn verify_as_server_3(&mut self, member: u64) {
            let challenge = self.applicants.handle_request(peer(3, member), None);
            self.applicants.handle_request(peer(3, member), challenge);
        }
    }

    #[test]
    fn a_step_waits_until_the_next_quorum_has_written_a_canary_and_still_answers() {
        let mut leader = Leader::towards(&[1, 2]);
        let waits = Decision::Wait(Waiting::ForQuorum(pids(&[2])));
        leader.replicate_to(2);
        leader.canary();
        leader.replicate_to(3);
        assert_eq!(leader.decide(), waits);
        leader.replicate_to(2);
        assert!(leader.removes(3));
        leader.wait(2, &[3]);
        assert_eq!(leader.decide(), waits);
    }

    #[test]
    fn a_member_that_restarts_has_to_apply_the_canary_again() {
        let mut leader = Leader::towards(&[1, 2]);
        leader.canary();
        leader.replicate_to(2);
        assert!(leader.removes(3));
        leader.reconfigurer.handle_applied(MemberId(2), Index(0), &leader.raft);
        assert_eq!(leader.decide(), Decision::Wait(Waiting::ToApply(pids(&[2]))));
    }

    #[test]
    fn each_canary_lives_twice_as_long_as_the_expired_one_up_to_a_limit() {
        let mut leader = Leader::towards(&[1, 2]);
        for lifetime in [4, 8, 16, 32, 64, 128, 4] {
            leader.canary();
            leader.replicate_to(2);
            leader.wait(lifetime - 1, &[2]);
            assert!(leader.removes(3));
            leader.wait(1, &[2]);
        }
    }

    #[test]
    fn a_canary_of_another_term_membership_or_change_is_no_evidence() {
        let mut leader = Leader::towards(&[1, 2]);
        leader.replicate_to(2);
        for (term, index) in [(0, 1), (1, 0)] {
            leader.reconfigurer.handle_canary(LogId { term: Term(term), index: Index(index) });
            assert_eq!(leader.decide(), Decision::Canary);
        }
        leader.wait(MIN_LIFETIME, &[2]);
        leader.reconfigurer.handle_step(leader.raft.log().last());
        leader.replicate_to(2);
        assert!(leader.removes(3));
        leader.reconfigurer.handle_done();
        assert_eq!(leader.decide(), Decision::Canary);
    }

    #[test]
    fn a_member_that_answers_but_does_not_write_becomes_unfit() {
        let mut leader = Leader::towards(&[1, 2, 4]);
        leader.canary();
        leader.replicate_to(2);
        for is_unfit in [false, true] {
            leader.wait(1, &[2, 3]);
            assert_eq!(leader.removes(3), is_unfit);
        }
    }

    #[test]
    fn a_member_is_replaced_only_by_a_new_id_that_was_challenged_during_its_silence() {
        let mut leader = Leader::towards(&[1, 2, 3]);
        leader.verify_as_server_3(8);
        assert_eq!(leader.decide(), Decision::Done, "the member is not silent");
        leader.wait(1, &[2, 3]);
        leader.wait(2, &[2]);
        assert_eq!(leader.decide(), Decision::Done, "the member has answered after the challenge");
        leader.verify_as_server_3(2);
        assert_eq!(leader.decide(), Decision::Done, "the id is not new");
        leader.verify_as_server_3(9);
        leader.canary();
        leader.replicate_to(2);
        assert!(leader.removes(3));
    }
}
