//! Decides when a leader hands over, and to which voter (Ongaro's thesis, §3.10).
//!
//! Each packet carries the [`Fitness`] of its sender, and a leader hands over whenever a voter is fitter than itself.
//! To add a reason for a handover, add a level to that type and return it from `Engine::fitness`.
//!
//! A handover can fail, for example because the successor has lost its connection to the other voters. The leader then
//! tries each other candidate before it returns to the first. It pauses between the attempts, because it accepts no
//! commands during one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::packet::Fitness;
use super::settings::Settings;
use crate::consensus::{Progress, Raft};
use crate::id::{Index, MemberId};

/// How many election timeouts a leader that can still serve commands waits after a failed attempt.
const RETRY_PAUSE: u32 = 10;

#[derive(Debug)]
pub(super) struct Leadership {
    settings: Settings,
    /// The fitness in the last packet of each member.
    members: BTreeMap<MemberId, Fitness>,
    /// The voters that this leader has asked to take over, in the current round of attempts.
    asked: BTreeSet<MemberId>,
    /// How long this leader has had a reason to hand over, since the end of its last attempt.
    waited: Duration,
}

impl Leadership {
    pub(super) fn new(settings: Settings) -> Self {
        Self { settings, members: BTreeMap::new(), asked: BTreeSet::new(), waited: Duration::ZERO }
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.waited += elapsed;
    }

    /// Notes the fitness in a packet.
    pub(super) fn handle_fitness(&mut self, from: MemberId, fitness: Fitness, raft: &Raft) {
        let is_new = self.members.insert(from, fitness).is_none();
        if is_new {
            self.members.retain(|id, _| raft.log().membership().members.contains_key(id));
        }
    }

    /// Returns the voter to which this server should transfer its leadership now.
    pub(super) fn poll_successor(&mut self, own: Fitness, raft: &Raft) -> Option<MemberId> {
        if !raft.is_leader() || own == Fitness::Fit {
            self.asked.clear();
            self.waited = Duration::ZERO;
            return None;
        }
        // A transfer is under way, or the leader is about to step down.
        if !raft.accepts_proposals() {
            self.waited = Duration::ZERO;
            return None;
        }
        if self.waited < self.pause(own) {
            return None;
        }
        let successor = self.best_candidate(own, raft)?;
        if self.asked.contains(&successor) {
            self.asked.clear();
        }
        self.asked.insert(successor);
        Some(successor)
    }

    /// Returns how long a leader waits before its next attempt.
    fn pause(&self, own: Fitness) -> Duration {
        match own {
            Fitness::Stopping => Duration::ZERO,
            // A burst of commands can fill the log for a moment. If it stays full, an attempt delays no command further.
            Fitness::LogFull => self.settings.peer_timeout(),
            // The same cause, such as a growing state, often hits the other voters a moment later.
            _ if self.asked.is_empty() => 2 * self.settings.heartbeat_interval(),
            _ => self.settings.election_timeouts(RETRY_PAUSE),
        }
    }

    /// Ranks the voters that are fitter than this leader: those that it has not asked yet, then the fittest, and then the
    /// one with the most entries.
    fn best_candidate(&self, own: Fitness, raft: &Raft) -> Option<MemberId> {
        let candidates = raft.progress().filter_map(|(id, progress)| {
            let fitness = *self.members.get(&id)?;
            let is_candidate =
                fitness > own && fitness.can_lead() && self.is_in_reach(id, progress, raft);
            is_candidate.then(|| (!self.asked.contains(&id), fitness, progress.matched(), id))
        });
        candidates.max().map(|(.., id)| id)
    }

    /// Returns whether a follower is a voter that responds, and that can catch up from the log in memory.
    fn is_in_reach(&self, id: MemberId, progress: &Progress, raft: &Raft) -> bool {
        let responds = progress.since_last_contact() < self.settings.election_timeouts(1);
        // A follower has matched nothing until it has responded in this term.
        let is_close = progress.matched() >= raft.log().start().index.max(Index(1));
        raft.log().membership().is_voter(id) && responds && is_close && !progress.has_lost_entries()
    }
}

#[cfg(test)]
mod tests {
    use super::Fitness::*;
    use super::*;
    use crate::consensus::{Body, Message};
    use crate::engine::tests::{election_timeouts, flush, leader};
    use crate::id::LogId;
    use crate::membership::tests::voters;

    /// Member 1, which leads.
    struct Leader {
        raft: Raft,
        leadership: Leadership,
    }

    impl Leader {
        /// Returns a leader whose followers 2, 3, … have its whole log.
        fn of(followers: &[Fitness]) -> Self {
            let pids: Vec<u32> = (1..).take(followers.len() + 1).collect();
            let mut raft = leader(voters(&pids));
            let mut leadership = Leadership::new(Settings::default());
            for (id, &fitness) in (2..).map(MemberId).zip(followers) {
                // The first response ends the probing, so that the leader sends its entry.
                for durable in [LogId::default(), raft.log().last()] {
                    let body = Body::AppendEntriesResponse { received: durable.index, durable };
                    raft.handle_message(id, Message { term: raft.term(), body });
                    flush(&mut raft);
                }
                leadership.handle_fitness(id, fitness, &raft);
            }
            Self { raft, leadership }
        }

        /// Lets election timeouts pass after a failed attempt. Returns the member that the leader then asks.
        fn asks_after(&mut self, timeouts: u32, own: Fitness) -> Option<u64> {
            self.leadership.waited = election_timeouts(timeouts);
            self.leadership.poll_successor(own, &self.raft).map(|id| id.0)
        }
    }

    #[test]
    fn a_leader_asks_the_fittest_voter_first_and_then_each_other_one_that_is_fitter() {
        let mut leader = Leader::of(&[LowOnSpace, Fit, Diverged, Stalled]);
        let asked = [(); 4].map(|()| leader.asks_after(RETRY_PAUSE, Diverged));
        assert_eq!(asked, [3, 2, 5, 3].map(Some));
    }

    #[test]
    fn a_leader_stays_if_no_voter_is_fitter() {
        let mut leader = Leader::of(&[LowOnSpace, Diverged]);
        assert_eq!(leader.asks_after(RETRY_PAUSE, LowOnSpace), None);
    }

    #[test]
    fn a_stopping_leader_does_not_wait_but_skips_voters_that_would_refuse() {
        assert_eq!(Leader::of(&[Diverged, LogFull]).asks_after(0, Stopping), Some(2));
        assert_eq!(Leader::of(&[LogFull, LogFull]).asks_after(0, Stopping), None);
    }

    #[test]
    fn a_leader_that_still_serves_pauses_longer_after_a_failed_attempt() {
        let mut leader = Leader::of(&[Fit]);
        assert_eq!(leader.asks_after(0, LowOnSpace), None);
        assert_eq!(leader.asks_after(1, LowOnSpace), Some(2));
        assert_eq!(leader.asks_after(RETRY_PAUSE - 1, LowOnSpace), None);
        assert_eq!(leader.asks_after(2, LogFull), Some(2));
    }

    #[test]
    fn a_silent_voter_is_no_candidate() {
        let mut leader = Leader::of(&[Fit, Fit]);
        leader.raft.tick(election_timeouts(1));
        assert!(leader.raft.is_leader());
        assert_eq!(leader.asks_after(0, Stopping), None);
    }
}
