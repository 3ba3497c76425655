//! Chooses the time of new log entries.

use std::collections::BTreeMap;
use std::time::Duration;

use super::timer::Timer;
use crate::consensus::Raft;
use crate::id::MemberId;
use crate::membership::Membership;
use crate::status::{Condition, ConditionKind};
use crate::timestamp::Timestamp;

/// The status warns if the time is further ahead of the clocks than this. A busy cluster may forget its request ids
/// within seconds, so even a small lead can make it refuse the ids of clients with correct clocks.
const TOLERATED_LEAD: Duration = Duration::from_secs(5);

/// The warning ignores smaller changes of the lead. The measured lead varies with the delay of each packet, so near a
/// threshold the warning would otherwise change all the time.
const LEAD_HYSTERESIS: Duration = Duration::from_millis(500);

/// The time that this server gives to new entries.
///
/// It continues from the last entry with the monotonic clock. It jumps forward only to a time that the wall clocks of a
/// quorum have reached, so a minority of wrong clocks cannot move it.
#[derive(Debug, Default)]
pub(super) struct Clock {
    since_epoch: Duration,
    /// The time of the last entry at the previous tick.
    last: Timestamp,
    /// The latest wall clock of each member, until it expires.
    samples: BTreeMap<MemberId, Sample>,
    sample_lifetime: Duration,
    /// The lead over the wall clocks at the last call of [`settle_lead`](Self::settle_lead).
    settled_lead: Duration,
}

#[derive(Debug)]
struct Sample {
    wall_clock: Timestamp,
    lifetime: Timer,
}

impl Clock {
    pub(super) fn new(sample_lifetime: Duration) -> Self {
        Self { sample_lifetime, ..Self::default() }
    }

    /// Lets time pass. `last` is the time of the last entry before that.
    pub(super) fn tick(&mut self, elapsed: Duration, last: Timestamp) {
        // A follower may be ahead of its leader. If it kept that lead, the time would jump at its election.
        let has_new_entry = last != self.last;
        if has_new_entry && last != self.now() {
            self.since_epoch = last.since_epoch();
        }
        self.last = last;
        self.since_epoch = self.since_epoch.saturating_add(elapsed);
        self.samples.retain(|_, sample| {
            sample.lifetime.tick(elapsed);
            !sample.lifetime.has_expired()
        });
    }

    pub(super) fn observe(&mut self, member: MemberId, wall_clock: Timestamp) {
        let lifetime = Timer::after(self.sample_lifetime);
        self.samples.insert(member, Sample { wall_clock, lifetime });
    }

    /// Returns the time for a new entry, after a jump to the time that a quorum reached.
    ///
    /// Only a leader calls this, because the membership of other servers may be outdated.
    pub(super) fn entry_time(&mut self, membership: &Membership) -> Timestamp {
        let wall_clock =
            |id| self.samples.get(&id).map_or(Timestamp(0), |sample| sample.wall_clock);
        let reached = membership.quorum_value(wall_clock);
        self.since_epoch = self.since_epoch.max(reached.since_epoch());
        self.now()
    }

    pub(super) fn now(&self) -> Timestamp {
        Timestamp::after_epoch(self.since_epoch)
    }

    /// Returns a lower bound for the leader's clock. On any server, that holds for the last entry. The time since then
    /// counts only as far as both local clocks agree, since the monotonic one can drift during idle weeks.
    pub(super) fn lower_bound(&self, raft: &Raft) -> Timestamp {
        let wall_clock = self.samples.get(&raft.id()).map_or(Timestamp(0), |own| own.wall_clock);
        self.now().min(wall_clock).max(raft.log().last_time())
    }

    /// Remembers the current lead, which then applies until the measurements clearly differ from it.
    pub(super) fn settle_lead(&mut self, raft: &Raft) {
        self.settled_lead = self.lead(raft);
    }

    /// Returns how far the time is ahead of the wall clocks of a quorum.
    ///
    /// A follower counts only its own clock and that of its leader. It hears the others so rarely that the warning
    /// would come and go.
    fn lead(&self, raft: &Raft) -> Duration {
        let counts = |id| raft.is_leader() || id == raft.id() || Some(id) == raft.leader();
        let now = self.now();
        let behind = |id| match self.samples.get(&id) {
            Some(sample) if counts(id) => {
                // Otherwise the lead would grow between two packets, and the warning could come and go.
                let age = self.sample_lifetime - sample.lifetime.remaining();
                now.ahead_of(sample.wall_clock).saturating_sub(age)
            }
            _ => Duration::ZERO,
        };
        let measured = raft.log().membership().quorum_value(behind);
        let has_changed = measured.abs_diff(self.settled_lead) > LEAD_HYSTERESIS;
        if has_changed { measured } else { self.settled_lead }
    }

    /// Warns if the time is ahead of the wall clocks of a quorum.
    pub(super) fn condition(&self, raft: &Raft) -> Option<Condition> {
        let ahead = self.lead(raft);
        if ahead <= TOLERATED_LEAD {
            return None;
        }
        // Without rounding, the message would change all the time.
        let step = TOLERATED_LEAD.as_secs();
        let seconds = (ahead.as_secs() + step / 2) / step * step;
        let message = format!(
            "the time of the log is {seconds} s ahead of the clocks of a majority: check these clocks; if they are \
             right, only a restore with `--reset-time` sets the time back"
        );
        Some(Condition::warning(ConditionKind::TimeAhead, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::follower_of;
    use crate::membership::tests::voters;

    fn observe(clock: &mut Clock, member: u64, time: u64) -> u64 {
        clock.observe(MemberId(member), Timestamp(time));
        clock.entry_time(&voters(&[1, 2, 3])).0
    }

    #[test]
    fn the_time_jumps_only_as_far_as_a_quorum_at_once() {
        let mut clock = Clock::new(Duration::from_micros(10));
        assert_eq!(observe(&mut clock, 1, 9_000), 0);
        assert_eq!(observe(&mut clock, 2, 100), 100);
        clock.tick(Duration::from_micros(10), Timestamp(0));
        assert_eq!(observe(&mut clock, 3, 9_000), 110);
    }

    /// A process that is suspended within a turn sees the pause twice: in new entries, and then in its own clock.
    #[test]
    fn a_new_entry_corrects_a_follower_that_is_ahead() {
        let mut clock = Clock::new(Duration::MAX);
        clock.tick(Duration::from_micros(5_000), Timestamp(5_000));
        clock.tick(Duration::from_micros(10), Timestamp(5_001));
        assert_eq!(clock.now(), Timestamp(5_011));
    }

    #[test]
    fn the_delay_of_packets_does_not_change_the_warning() {
        let raft = follower_of(MemberId(2), voters(&[1, 2, 3]));
        let mut clock = Clock::new(Duration::MAX);
        let now = Duration::from_secs(100);
        clock.tick(now, Timestamp(0));
        let mut warning_at = |lead_in_milliseconds| {
            let lead = Duration::from_millis(lead_in_milliseconds);
            clock.observe(MemberId(1), Timestamp::after_epoch(now - lead));
            clock.observe(MemberId(2), Timestamp::after_epoch(now - lead));
            clock.settle_lead(&raft);
            clock.condition(&raft)
        };
        assert!(warning_at(5_001).is_some());
        assert!(warning_at(4_999).is_some());
        assert_eq!(warning_at(7_499), warning_at(7_501));
        assert_eq!(warning_at(4_000), None);
    }

    #[test]
    fn own_entries_do_not_round_the_time_down() {
        let mut clock = Clock::new(Duration::MAX);
        for _ in 0..10 {
            clock.tick(Duration::from_nanos(1_500), clock.now());
        }
        assert_eq!(clock.now(), Timestamp(15));
    }
}
