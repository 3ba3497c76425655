//! Decides when a leader hands over, and chooses its successor (Ongaro's thesis, §3.10).
//!
//! Each packet carries the [`Fitness`] of its sender, and a leader hands over whenever a voter is
//! fitter than the leader. To add a new reason for a handover, make `Engine::fitness` return a
//! lower level while that reason applies. The level must stay low after the server has become a
//! follower. If two servers were each unfit only while leading, they would hand the leadership back
//! and forth forever.
//!
//! A handover can fail, for example because the successor has lost its connection to the other
//! voters. The leader then tries all other candidates before it asks the same voter again. The
//! leader pauses between attempts, because it cannot accept commands during an attempt.
//!
//! A *preferred leader* is a fit server with a higher priority than the current leader. If such a
//! server kept crashing and restarting, it could cause a leader change after every restart. Two
//! rules prevent that: a server announces its priority only after it has been fit for a while, and
//! a leader doubles its pause after each attempt to hand over.
//!
//! An unhealthy leader also doubles its pause after each attempt. It can afford to wait, because it
//! can usually still commit the commands of the other servers. Handing over may not even help,
//! because some problems affect whichever server leads. For example, clients may send slow queries
//! to the leader, which block its state machine. In that case the pause grows until a query
//! finishes within it, and the handovers stop.
//!
//! A log that is full because snapshots are slow is another problem that affects each new leader in
//! turn. Such a handover is therefore urgent only if a quorum of the voters is fit, and so could
//! commit at once. If the disk is almost full or snapshots fail, it is always urgent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::packet::{Fitness, FreeSpace};
use super::settings::Settings;
use super::timer::Timer;
use crate::consensus::{Progress, Raft};
use crate::id::{Index, MemberId};

/// How many election timeouts a leader waits after a failed handover before it tries again,
/// provided that it can still serve commands.
const RETRY_PAUSE: u32 = 10;

/// For how many election timeouts a follower must be free of faults before it announces its leader
/// priority. This keeps a server in a crash loop from attracting the leadership after each restart.
const PROBATION: u32 = 20;

/// A leader pauses before a handover that is not urgent, and doubles that pause after each attempt
/// to hand over. This constant limits the number of doublings.
const MAX_DOUBLINGS: u32 = 7;

/// How long the leadership must be stable before the pause between handover attempts returns to its
/// initial length, in election timeouts.
const STABLE: u32 = 1_200;

#[derive(Debug)]
pub(super) struct Leadership {
    settings: Settings,
    priority: u8,
    /// How well each member could lead, according to its last packet.
    members: BTreeMap<MemberId, Fitness>,
    /// The voters that this leader has already asked to take over. The leader tries the other
    /// candidates first, and clears the set once it has asked all of them.
    asked: BTreeSet<MemberId>,
    /// This server's fitness when it began the handover that is under way. `None` if there is no
    /// handover, or if the application requested it.
    cause: Option<Fitness>,
    /// How long this leader has been waiting to hand over. The time counts from when the reason for
    /// a handover arose, and starts again from zero after each failed attempt.
    waited: Duration,
    /// For how long all of the following have been true: this server has no fault, it knows a
    /// leader (possibly itself), and it has no reason to hand over.
    stable_for: Duration,
    /// How many non-urgent handovers this server has attempted since the leadership was last
    /// stable. Each of them doubles the pause before the next.
    patient_attempts: u32,
    /// The two latest samples of the commit index, the older one first. A sample is taken every
    /// half election timeout. When the leader chooses a successor, it ignores the priority of a
    /// voter whose log has not reached the older sample.
    commits: [Index; 2],
    next_sample: Timer,
}

impl Leadership {
    pub(super) fn new(priority: u8, settings: Settings) -> Self {
        Self {
            settings,
            priority,
            members: BTreeMap::new(),
            asked: BTreeSet::new(),
            cause: None,
            waited: Duration::ZERO,
            stable_for: Duration::ZERO,
            patient_attempts: 0,
            commits: [Index::ZERO; 2],
            next_sample: Timer::default(),
        }
    }

    /// Returns the priority that this server announces while it is fit. A follower announces 0
    /// until it has been fit for `PROBATION` election timeouts.
    pub(super) fn priority(&self, raft: &Raft) -> u8 {
        let has_passed_probation = self.stable_for >= self.settings.election_timeouts(PROBATION);
        if raft.is_leader() || has_passed_probation { self.priority } else { 0 }
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.waited += elapsed;
        self.stable_for += elapsed;
        self.next_sample.tick(elapsed);
    }

    /// Records how well a member could lead, as reported in its latest packet.
    pub(super) fn handle_fitness(&mut self, from: MemberId, fitness: Fitness, raft: &Raft) {
        let is_new = self.members.insert(from, fitness).is_none();
        if is_new {
            self.members.retain(|id, _| raft.log().membership().members.contains_key(id));
        }
    }

    /// Returns the members whose latest packet said that they are unhealthy.
    pub(super) fn unhealthy_members(&self) -> impl Iterator<Item = MemberId> {
        self.members.iter().filter(|(_, fitness)| fitness.is_unhealthy()).map(|(id, _)| *id)
    }

    /// Returns the members whose latest packet said that their log is full.
    pub(super) fn members_with_full_log(&self) -> impl Iterator<Item = MemberId> {
        self.members.iter().filter(|(_, fitness)| **fitness == Fitness::LogFull).map(|(id, _)| *id)
    }

    /// Returns the voter to which this server should transfer the leadership now, or `None` if no
    /// transfer is due. `own` and `space` are this server's fitness and its level of free space.
    pub(super) fn poll(&mut self, own: Fitness, space: FreeSpace, raft: &Raft) -> Option<MemberId> {
        if self.next_sample.fire(self.settings.election_timeouts(1) / 2) {
            self.commits = [self.commits[1], raft.commit()];
        }
        if !raft.is_leader() || raft.accepts_proposals() {
            self.cause = None;
        }
        let candidate = self.best_candidate(own, raft);
        let is_content = own.is_fit() && candidate.is_none();
        if !is_content || raft.leader().is_none() {
            self.stable_for = Duration::ZERO;
        } else if self.stable_for >= self.settings.election_timeouts(STABLE) {
            self.patient_attempts = 0;
        }
        if !raft.is_leader() || is_content {
            self.asked.clear();
            self.waited = Duration::ZERO;
            return None;
        }
        // Do not begin a handover while another one is under way, or while this leader is about to
        // step down.
        if !raft.accepts_proposals() {
            self.waited = Duration::ZERO;
            return None;
        }
        let successor = candidate?;
        let is_urgent = match own {
            Fitness::Stopping | Fitness::Diverged => true,
            Fitness::Unhealthy { has_space } => !has_space && self.members[&successor].is_fit(),
            Fitness::LogFull | Fitness::LowOnSpace if self.has_fit_quorum(raft) => true,
            _ => space == FreeSpace::Exhausted,
        };
        let pause = if is_urgent { self.urgent_pause(own) } else { self.patient_pause(own) };
        if self.waited < pause {
            return None;
        }
        if self.asked.contains(&successor) {
            self.asked.clear();
        }
        self.asked.insert(successor);
        if !is_urgent {
            self.patient_attempts = self.patient_attempts.saturating_add(1);
        }
        self.cause = Some(own);
        Some(successor)
    }

    /// Explains why this server has just told a successor to campaign.
    pub(super) fn reason(&self, raft: &Raft) -> &'static str {
        // In the first two cases, the consensus has stepped down by itself.
        if !raft.log().membership().is_voter(raft.id()) {
            return "it is no longer a voter";
        }
        if !raft.is_leader() {
            return "its disk is too slow, or it has lost contact with the majority";
        }
        match self.cause {
            None => "a transfer was requested",
            Some(Fitness::Stopping) => "it is stopping",
            Some(Fitness::LogFull) => "its log is full",
            Some(Fitness::Diverged) => "it has diverged",
            Some(Fitness::Unhealthy { .. }) => "it reports a problem",
            Some(Fitness::LowOnSpace) => "it is low on space",
            Some(Fitness::Fit { .. }) => "that server has a higher priority",
        }
    }

    /// Returns how long a leader waits before it attempts a handover that is not urgent. The pause
    /// doubles with each attempt.
    fn patient_pause(&self, own: Fitness) -> Duration {
        let first = match own {
            Fitness::Fit { .. } if self.patient_attempts == 0 => return self.urgent_pause(own),
            // Use a shorter pause when this leader is low on space, because commands are already
            // being delayed, or soon will be.
            Fitness::LogFull | Fitness::LowOnSpace => self.settings.peer_timeout(),
            _ => self.settings.election_timeouts(RETRY_PAUSE),
        };
        first * (1 << self.patient_attempts.min(MAX_DOUBLINGS))
    }

    /// Returns how long a leader waits before it attempts an urgent handover.
    fn urgent_pause(&self, own: Fitness) -> Duration {
        match own {
            Fitness::Stopping => Duration::ZERO,
            // Wait long enough that a snapshot has a chance to free space in the log. No longer
            // pause is needed: a handover attempt blocks commands, but the full log blocks them
            // anyway.
            Fitness::LogFull => self.settings.peer_timeout(),
            // Wait briefly before the first attempt. Whatever made this leader unfit, such as a
            // state that outgrows the disk, often hits the other voters a moment later, and a
            // handover would then be pointless.
            _ if self.asked.is_empty() => 2 * self.settings.heartbeat_interval(),
            _ => self.settings.election_timeouts(RETRY_PAUSE),
        }
    }

    /// Returns the best successor among the voters that are fitter than this leader. A voter that
    /// has not been asked yet is preferred over one that has. Ties are broken by fitness, and then
    /// by the length of the voter's log.
    fn best_candidate(&self, own: Fitness, raft: &Raft) -> Option<MemberId> {
        let candidates = raft.progress().filter_map(|(id, progress)| {
            let mut fitness = *self.members.get(&id)?;
            // Ignore the priority of a voter that is lagging, meaning that it still lacks entries
            // which were committed half an election timeout ago or earlier. A handover to that
            // voter would block commands until the voter has caught up.
            if progress.matched() < self.commits[0] {
                fitness = fitness.min(Fitness::Fit { priority: 0 });
            }
            let is_candidate =
                fitness > own && fitness.can_lead() && self.is_in_reach(id, progress, raft);
            is_candidate.then(|| (!self.asked.contains(&id), fitness, progress.matched(), id))
        });
        candidates.max().map(|(.., id)| id)
    }

    /// Returns whether the followers that are fit and in reach form a quorum without this leader.
    fn has_fit_quorum(&self, raft: &Raft) -> bool {
        let mut fit = BTreeSet::new();
        for (id, progress) in raft.progress() {
            let is_fit = self.members.get(&id).is_some_and(|fitness| fitness.is_fit());
            if is_fit && self.is_in_reach(id, progress, raft) {
                fit.insert(id);
            }
        }
        raft.log().membership().has_quorum(|id| fit.contains(&id))
    }

    /// Returns whether a follower is a voter that responds, and that can catch up from the log in
    /// memory.
    fn is_in_reach(&self, id: MemberId, progress: &Progress, raft: &Raft) -> bool {
        let responds = progress.since_last_contact() < self.settings.election_timeouts(1);
        // The follower can catch up from memory if its log reaches the start of the leader's
        // in-memory log. A `matched` of 0 never qualifies, because that is also the value for a
        // follower that has not responded in this term.
        let is_close = progress.matched() >= raft.log().start().index.max(Index(1));
        raft.log().membership().is_voter(id) && responds && is_close && !progress.has_lost_entries()
    }
}

#[cfg(test)]
impl Leadership {
    /// Checks that a server which is not the leader has forgotten its handover attempts, so that it
    /// starts afresh when it leads again.
    pub(super) fn check_invariants_of_follower(&self) {
        assert!(self.asked.is_empty(), "the attempts of an earlier term remain");
        assert_eq!(self.waited, Duration::ZERO, "a follower waits to hand over");
    }
}

#[cfg(test)]
mod tests {
    use super::Fitness::*;
    use super::*;
    use crate::consensus::{Body, Message};
    use crate::engine::tests::{election_timeouts, flush, leader};
    use crate::entry::Payload;
    use crate::id::LogId;
    use crate::membership::tests::voters;
    use crate::timestamp::Timestamp;

    const FIT: Fitness = Fit { priority: 0 };

    /// Member 1, which leads.
    struct Leader {
        raft: Raft,
        leadership: Leadership,
        /// Why it lacks space, at the levels of fitness that say so.
        shortage: FreeSpace,
    }

    impl Leader {
        /// Returns a leader whose followers 2, 3, … store its whole log.
        fn of(followers: &[Fitness]) -> Self {
            let pids: Vec<u32> = (1..).take(followers.len() + 1).collect();
            let mut raft = leader(voters(&pids));
            let mut leadership = Leadership::new(0, Settings::default());
            for (id, &fitness) in (2..).map(MemberId).zip(followers) {
                // The first response ends the probing, so that the leader sends its entry.
                for durable in [LogId::default(), raft.log().last()] {
                    let body = Body::AppendEntriesResponse { received: durable.index, durable };
                    raft.handle_message(id, Message { term: raft.term(), body });
                    flush(&mut raft);
                }
                leadership.handle_fitness(id, fitness, &raft);
            }
            Self { raft, leadership, shortage: FreeSpace::Exhausted }
        }

        /// Lets election timeouts pass after a failed attempt. Returns the member that the leader
        /// then asks.
        fn asks_after(&mut self, timeouts: u32, own: Fitness) -> Option<u64> {
            self.leadership.waited = election_timeouts(timeouts);
            let lacks_space = matches!(own, LogFull | LowOnSpace | Unhealthy { has_space: false });
            let free_space = if lacks_space { self.shortage } else { FreeSpace::Enough };
            self.leadership.poll(own, free_space, &self.raft).map(|id| id.0)
        }
    }

    #[test]
    fn a_leader_asks_the_fittest_voter_first_and_then_each_other_one_that_is_fitter() {
        let mut leader = Leader::of(&[LowOnSpace, FIT, Diverged, Unhealthy { has_space: true }]);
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
        let mut leader = Leader::of(&[FIT]);
        assert_eq!(leader.asks_after(0, LowOnSpace), None);
        assert_eq!(leader.asks_after(1, LowOnSpace), Some(2));
        assert_eq!(leader.asks_after(RETRY_PAUSE - 1, LowOnSpace), None);
        assert_eq!(leader.asks_after(2, LogFull), Some(2));
    }

    #[test]
    fn the_priority_of_a_voter_that_lags_does_not_count() {
        let mut leader = Leader::of(&[FIT, Fit { priority: 1 }]);
        leader.raft.propose(Payload::Noop, Timestamp(0));
        flush(&mut leader.raft);
        let durable = leader.raft.log().last();
        let body = Body::AppendEntriesResponse { received: durable.index, durable };
        leader.raft.handle_message(MemberId(2), Message { term: durable.term, body });
        for _ in 0..3 {
            leader.leadership.tick(election_timeouts(1));
            assert_eq!(leader.asks_after(0, FIT), None);
        }
        assert_eq!(leader.asks_after(1, FIT), None);
        assert_eq!(leader.asks_after(0, Stopping), Some(2));
    }

    #[test]
    fn the_pause_before_a_preferred_leader_doubles_up_to_a_limit() {
        let mut leader = Leader::of(&[FIT, Fit { priority: 1 }]);
        assert_eq!(leader.asks_after(1, FIT), Some(3));
        for pause in [20, 40, 80, 160, 320, 640, 1_280, 1_280] {
            assert_eq!(leader.asks_after(pause - 1, FIT), None);
            assert_eq!(leader.asks_after(pause, FIT), Some(3));
        }
        assert_eq!(leader.asks_after(RETRY_PAUSE, Diverged), Some(2), "this reason is urgent");
    }

    #[test]
    fn an_unhealthy_leader_doubles_its_pause_unless_it_is_low_on_space() {
        let mut leader = Leader::of(&[FIT]);
        assert_eq!(leader.asks_after(1, Unhealthy { has_space: false }), Some(2));
        for pause in [10, 20, 40] {
            assert_eq!(leader.asks_after(pause - 1, Unhealthy { has_space: true }), None);
            assert_eq!(leader.asks_after(pause, Unhealthy { has_space: true }), Some(2));
        }
    }

    #[test]
    fn an_unhealthy_leader_doubles_its_pause_if_its_successor_is_low_on_space_too() {
        let mut leader = Leader::of(&[LowOnSpace]);
        for pause in [10, 20, 40] {
            assert_eq!(leader.asks_after(pause - 1, Unhealthy { has_space: false }), None);
            assert_eq!(leader.asks_after(pause, Unhealthy { has_space: false }), Some(2));
        }
    }

    #[test]
    fn a_leader_with_slow_snapshots_does_not_double_its_pause_if_a_quorum_is_fit() {
        let mut leader = Leader { shortage: FreeSpace::Overloaded, ..Leader::of(&[FIT, FIT]) };
        leader.leadership.patient_attempts = MAX_DOUBLINGS;
        assert_eq!(leader.asks_after(1, LogFull), None);
        assert_eq!(leader.asks_after(2, LogFull), Some(3));
    }

    #[test]
    fn without_a_fit_quorum_a_leader_doubles_its_pause_until_its_snapshots_fail() {
        for own in [LogFull, LowOnSpace] {
            let mut leader = Leader::of(&[FIT, LogFull]);
            leader.shortage = FreeSpace::Overloaded;
            for pause in [2, 4, 8, 16, 32] {
                assert_eq!(leader.asks_after(pause - 1, own), None);
                assert_eq!(leader.asks_after(pause, own), Some(2));
            }
            leader.shortage = FreeSpace::Exhausted;
            assert_eq!(leader.asks_after(RETRY_PAUSE, own), Some(2));
        }
    }

    #[test]
    fn a_leader_forgets_its_attempts_after_a_long_time_without_a_reason_to_hand_over() {
        for (follower, forgets) in [(FIT, true), (Fit { priority: 1 }, false)] {
            let mut leader = Leader::of(&[follower]);
            leader.leadership.patient_attempts = MAX_DOUBLINGS;
            leader.leadership.tick(election_timeouts(STABLE));
            assert_eq!(leader.asks_after(0, FIT), None);
            let asked = leader.asks_after(RETRY_PAUSE, Unhealthy { has_space: true });
            assert_eq!(asked.is_some(), forgets);
        }
    }

    #[test]
    fn a_silent_voter_is_no_candidate() {
        let mut leader = Leader::of(&[FIT, FIT]);
        leader.raft.tick(election_timeouts(1));
        assert!(leader.raft.is_leader());
        assert_eq!(leader.asks_after(0, Stopping), None);
    }
}
