//! Chooses the time of new log entries.
//!
//! No single clock can be trusted. A wall clock can be set to any date, and a monotonic clock can run fast or jump, for
//! example when a virtual machine moves to another host. The time of the log can never go back, so one bad reading
//! would end every lease and stay in the log. Each packet therefore carries a [`ClockReading`] of its sender, and the
//! leader keeps the time of a new entry between two bounds that both need a quorum:
//!
//! - It is at least the time that a quorum has reached, by its wall clocks or by its own counts of the log's time.
//! - Beyond that, it follows the leader's own count, which is more precise than readings that are a heartbeat old. But it
//!   stops one *tolerance* (two election timeouts) after the wall clocks of a quorum.
//!
//! The tolerance applies only to wall clocks. The followers continue their counts from each new entry, so a fast leader
//! that could exceed these counts would gain a little more with every round trip.
//!
//! If the wall clocks of a quorum were ahead and are then corrected, the log keeps a *lead* over them. Its time must
//! still advance, or no lease would end until the clocks have caught up. The counts of the servers carry it forward
//! then. Each count runs a tenth slower while it is ahead of its wall clock, so the lead shrinks.

use std::collections::BTreeMap;
use std::time::Duration;

use super::packet::ClockReading;
use super::timer::Timer;
use crate::consensus::{Log, Raft};
use crate::id::MemberId;
use crate::membership::Membership;
use crate::status::{Condition, ConditionKind};
use crate::timestamp::Timestamp;

/// While the count is ahead of the wall clock, it loses one part in this many.
const SLOWDOWN: u32 = 10;

/// The status warns if the time is further ahead of the clocks than this. A busy cluster may forget its request ids
/// within seconds, so even a small lead can make it refuse the ids of clients with correct clocks.
const TOLERATED_LEAD: Duration = Duration::from_secs(5);

/// The warning ignores smaller changes of the lead. Readings can arrive out of order, so near a threshold the warning
/// would otherwise come and go.
const LEAD_HYSTERESIS: Duration = Duration::from_millis(500);

/// This server's count of the log's time, and the latest readings of all members.
#[derive(Debug)]
pub(super) struct Clock {
    own: MemberId,
    /// The log's time since 1970, counted from the last entry with this server's monotonic clock.
    count: Duration,
    /// The time of the last entry at the previous tick.
    last: Timestamp,
    samples: BTreeMap<MemberId, Sample>,
    /// How old a reading of a connected member can be. The leader's count may exceed the wall clocks by this much.
    tolerance: Duration,
    /// The lead over the wall clocks at the last call of [`settle_lead`](Self::settle_lead).
    settled_lead: Duration,
}

#[derive(Debug)]
struct Sample {
    reading: ClockReading,
    /// Expires when the reading is older than the tolerance.
    freshness: Timer,
}

impl Clock {
    pub(super) fn new(own: MemberId, tolerance: Duration) -> Self {
        Self {
            own,
            count: Duration::ZERO,
            last: Timestamp(0),
            samples: BTreeMap::new(),
            tolerance,
            settled_lead: Duration::ZERO,
        }
    }

    /// Lets time pass, and returns the reading for this server's packets. `log` is the log before that time.
    pub(super) fn tick(&mut self, elapsed: Duration, wall: Timestamp, log: &Log) -> ClockReading {
        self.follow_entry(log.last_time());
        let at_full_speed = self.count.saturating_add(elapsed);
        let slowed_down = at_full_speed - elapsed / SLOWDOWN;
        self.count = wall.since_epoch().clamp(slowed_down, at_full_speed);

        self.samples.retain(|id, sample| {
            sample.freshness.tick(elapsed);
            !sample.freshness.has_expired() || log.membership().is_voter(*id)
        });
        let reading = ClockReading { wall, log: self.now() };
        self.observe(self.own, reading);
        reading
    }

    /// Continues the count from the last entry, if that entry is new.
    fn follow_entry(&mut self, last: Timestamp) {
        if last == self.last {
            return;
        }
        // An entry is always a little old when it arrives. Going back to each one would therefore stop the time of a
        // busy log that has a lead. But a count that has run away must return, or the jumps of several servers on
        // different days could add up to a quorum.
        let has_run_away = self.now().ahead_of(last) > self.tolerance;
        let was_log_replaced = last < self.last;
        if has_run_away || was_log_replaced || self.now() < last {
            self.count = last.since_epoch();
        }
        self.last = last;
    }

    pub(super) fn observe(&mut self, member: MemberId, reading: ClockReading) {
        self.samples.insert(member, Sample { reading, freshness: Timer::after(self.tolerance) });
    }

    /// Returns the time for a new entry.
    ///
    /// Only a leader calls this, because other servers rarely hear each other, and their membership may be outdated.
    pub(super) fn entry_time(&self, membership: &Membership) -> Timestamp {
        // Only fresh readings count here, or clocks that were wrong on different days could add up to a quorum.
        let earliest = membership.quorum_value(|id| match self.samples.get(&id) {
            Some(Sample { reading, freshness }) if !freshness.has_expired() => reading.latest(),
            _ => Timestamp(0),
        });
        // Old readings must count here, because a jump of this server's monotonic clock makes all of them look old.
        let latest = membership.quorum_value(|id| match self.samples.get(&id) {
            Some(Sample { reading, .. }) => reading.wall.after(self.tolerance).max(reading.log),
            None => Timestamp(0),
        });
        self.now().clamp(earliest, latest)
    }

    /// Returns this server's own count of the log's time.
    pub(super) fn now(&self) -> Timestamp {
        Timestamp::after_epoch(self.count)
    }

    /// Returns a lower bound for the time of the next entry. On any server, that holds for the last entry.
    ///
    /// The time since then counts only as far as both local clocks agree, since the monotonic one can drift during idle
    /// weeks. Another server must confirm it too, because both local clocks can be ahead.
    pub(super) fn lower_bound(&self, raft: &Raft) -> Timestamp {
        let wall = self.samples.get(&self.own).map_or(Timestamp(0), |own| own.reading.wall);
        let others = self.samples.iter().filter(|(id, _)| **id != self.own);
        let current =
            others.filter(|(_, sample)| !sample.freshness.has_expired()).map(|(_, sample)| {
                let age = self.tolerance - sample.freshness.remaining();
                sample.reading.latest().after(age)
            });
        let confirmed = current.max().unwrap_or(wall);
        self.now().min(wall).min(confirmed).max(raft.log().last_time())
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
        let counts = |id| raft.is_leader() || id == self.own || Some(id) == raft.leader();
        let lead_over = |id| match self.samples.get(&id) {
            Some(Sample { reading, freshness }) if counts(id) && !freshness.has_expired() => {
                reading.log.ahead_of(reading.wall)
            }
            _ => Duration::ZERO,
        };
        let measured = raft.log().membership().quorum_value(lead_over);
        let has_changed = measured.abs_diff(self.settled_lead) > LEAD_HYSTERESIS;
        if has_changed { measured } else { self.settled_lead }
    }

    /// Warns if the time is ahead of the wall clocks of a quorum.
    pub(super) fn condition(&self, raft: &Raft) -> Option<Condition> {
        let ahead = self.lead(raft);
        if ahead <= TOLERATED_LEAD {
            return None;
        }
        let message = format!(
            "the time of the log is {} s ahead of the clocks of a majority: check these clocks; if they are right, \
             the lead shrinks by 6 s per minute, and only a restore with `--reset-time` removes it at once",
            round_seconds(ahead)
        );
        Some(Condition::warning(ConditionKind::TimeAhead, message))
    }
}

/// Rounds a lead to five seconds, or to two digits if that is coarser. The lead shrinks all the time, and each change of
/// the warning is logged.
fn round_seconds(lead: Duration) -> u64 {
    let seconds = lead.as_secs();
    let step = 10_u64.pow((seconds / 10).max(1).ilog10()).max(5);
    (seconds + step / 2) / step * step
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::follower_of;
    use crate::id::LogId;
    use crate::membership::tests::voters;

    const TOLERANCE: Duration = Duration::from_secs(1);

    fn at(seconds: u64) -> Timestamp {
        Timestamp::after_epoch(Duration::from_secs(seconds))
    }

    fn log_ending_at(time: Timestamp) -> Log {
        Log::after(LogId::default(), time, voters(&[1, 2, 3]).into())
    }

    /// Returns the clock of member 1 at an entry of second 100, when all three members read that time.
    fn clock() -> Clock {
        let mut clock = Clock::new(MemberId(1), TOLERANCE);
        let reading = clock.tick(Duration::ZERO, at(100), &log_ending_at(at(100)));
        clock.observe(MemberId(2), reading);
        clock.observe(MemberId(3), reading);
        clock
    }

    fn entry_time(clock: &Clock) -> Timestamp {
        clock.entry_time(&voters(&[1, 2, 3]))
    }

    #[test]
    fn the_time_jumps_only_as_far_as_a_quorum_at_once() {
        let wrong = ClockReading { wall: at(9_000), log: at(100) };
        let mut clock = clock();
        clock.observe(MemberId(2), wrong);
        assert_eq!(entry_time(&clock), at(100));

        clock.tick(TOLERANCE, at(101), &log_ending_at(at(100)));
        clock.observe(MemberId(3), wrong);
        assert_eq!(entry_time(&clock), at(101), "the reading of member 2 is too old");
        clock.observe(MemberId(2), wrong);
        assert_eq!(entry_time(&clock), at(9_000));
    }

    #[test]
    fn a_jump_of_both_own_clocks_moves_the_time_only_by_the_tolerance() {
        let mut clock = clock();
        clock.tick(Duration::from_secs(8_900), at(9_000), &log_ending_at(at(100)));
        assert_eq!(entry_time(&clock), at(101));
    }

    #[test]
    fn a_new_entry_corrects_only_a_count_that_has_run_away() {
        for (count, corrected) in [(at(102), at(102)), (at(103), at(101))] {
            let mut clock = clock();
            clock.tick(count.ahead_of(at(100)), count, &log_ending_at(at(100)));
            clock.tick(Duration::ZERO, count, &log_ending_at(at(101)));
            assert_eq!(clock.now(), corrected);
        }
    }

    #[test]
    fn the_count_runs_a_tenth_slower_until_the_wall_clock_has_caught_up() {
        let mut clock = clock();
        let mut count_at = |wall| clock.tick(10 * TOLERANCE, at(wall), &log_ending_at(at(100))).log;
        assert_eq!([108, 118, 128].map(&mut count_at), [109, 118, 128].map(at));
    }

    #[test]
    fn the_order_of_packets_does_not_change_the_warning() {
        let raft = follower_of(MemberId(2), voters(&[1, 2, 3]));
        let mut clock = clock();
        let mut warning_at = |lead_in_milliseconds| {
            let log = at(100).after(Duration::from_millis(lead_in_milliseconds));
            clock.observe(MemberId(1), ClockReading { wall: at(100), log });
            clock.observe(MemberId(2), ClockReading { wall: at(100), log });
            clock.settle_lead(&raft);
            clock.condition(&raft)
        };
        assert!(warning_at(5_001).is_some());
        assert!(warning_at(4_999).is_some());
        assert_eq!(warning_at(8_001), warning_at(7_999));
        assert_eq!(warning_at(4_000), None);
    }

    #[test]
    fn a_lead_is_rounded_to_five_seconds_or_two_digits() {
        let rounded = [6, 99, 104, 3_551, 86_400].map(Duration::from_secs).map(round_seconds);
        assert_eq!(rounded, [5, 100, 100, 3_600, 86_000]);
    }

    #[test]
    fn own_entries_do_not_round_the_time_down() {
        let mut clock = Clock::new(MemberId(1), TOLERANCE);
        for _ in 0..10 {
            clock.tick(Duration::from_nanos(1_500), at(1), &log_ending_at(clock.now()));
        }
        assert_eq!(clock.now(), Timestamp(15));
    }
}
