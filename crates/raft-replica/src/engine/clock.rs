//! Chooses the time of new log entries.
//!
//! No single clock can be trusted. A wall clock can be set to any date, and a monotonic clock can run fast or jump, for
//! example when a virtual machine moves to another host. The timestamps in the log (the *log time*) must never
//! decrease, so one reading from the far future would expire every lease, and could not be undone.
//!
//! Each server therefore has two sources of time: its wall clock, and its *count*, an estimate of the log time that
//! starts from the timestamp of the last entry and advances with the monotonic clock. Each packet carries both in a
//! [`ClockReading`]. The leader stamps a new entry with its own count, which is more precise than readings that are a
//! heartbeat old, but clamps the timestamp between two bounds that each need a quorum:
//!
//! - The lower bound is the latest time that a quorum of the voters has reached, each by its wall clock or its count.
//! - The upper bound is computed in the same way, except that a *tolerance* of two election timeouts is added to each
//!   wall clock, to allow for the age of the readings.
//!
//! No tolerance is added to the counts. The followers advance their counts to the timestamp of each new entry, so if a
//! leader with a fast clock could exceed their counts, it would push the log time further ahead with every round trip.
//!
//! If the wall clocks of a quorum were ahead and are then corrected, the log time stays ahead of them. The difference
//! is called the *lead*. The log time must still advance, or no lease would expire until the wall clocks had caught up,
//! so the counts keep it moving. A count runs 10% slower while it is ahead of its wall clock, so the lead gradually
//! shrinks.

use std::collections::BTreeMap;
use std::time::Duration;

use super::packet::ClockReading;
use super::timer::Timer;
use crate::consensus::{Log, Raft};
use crate::id::MemberId;
use crate::membership::Membership;
use crate::status::{Condition, ConditionKind};
use crate::timestamp::Timestamp;

/// While a server's estimate of the log time is ahead of its wall clock, the estimate runs slower by `1 / SLOWDOWN`, so
/// that the wall clock eventually catches up.
const SLOWDOWN: u32 = 10;

/// The status shows a warning if the log time is ahead of the wall clocks by more than this. The limit is low because
/// request ids contain the client's time, and a busy cluster may reject ids as expired after a few seconds. Even a
/// small lead can therefore make it reject the ids of clients whose clocks are correct.
const TOLERATED_LEAD: Duration = Duration::from_secs(5);

/// The lead of the log time over the wall clocks must change by more than this before the warning is updated. Clock
/// readings can arrive out of order, so near a threshold the warning would otherwise flap.
const LEAD_HYSTERESIS: Duration = Duration::from_millis(500);

/// Keeps this server's estimate of the log time, and the latest clock reading of each member.
#[derive(Debug)]
pub(super) struct Clock {
    own: MemberId,
    /// This server's estimate of the log time, as a duration since 1970. It starts from the timestamp of a recent
    /// entry, and advances with the monotonic clock.
    count: Duration,
    /// The timestamp of the last log entry as of the previous tick. If it changes, the log has a new last entry.
    last: Timestamp,
    samples: BTreeMap<MemberId, Sample>,
    /// The age up to which a member's clock reading counts as fresh. To allow for readings of this age, the timestamp
    /// of a new entry may be ahead of the reported wall clocks by the same amount.
    tolerance: Duration,
    /// How far the log time was ahead of the wall clocks at the last call of [`settle_lead`](Self::settle_lead).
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

    /// Advances the clock by `elapsed`, and returns the reading that this server puts into its packets. `log` must be
    /// unchanged since the end of the previous turn, because `elapsed` is counted from then.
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

    /// Corrects this server's estimate of the log time (`count`) if the log has a new last entry, whose timestamp is
    /// `last`.
    fn follow_entry(&mut self, last: Timestamp) {
        if last == self.last {
            return;
        }
        // An entry is always slightly old when it arrives, so `count` is normally ahead of it, and is left alone.
        // Resetting `count` to every entry would stop the time of a busy log that is ahead of the wall clocks.
        //
        // However, reset `count` if it is far ahead of the entry, which happens when the monotonic clock has jumped.
        // Otherwise the error would stay, and jumps on several servers on different days could add up to a quorum with
        // the wrong time.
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
    /// Only a leader calls this. Followers rarely exchange packets with each other, so they lack fresh readings from a
    /// quorum, and their membership may be outdated.
    pub(super) fn entry_time(&self, membership: &Membership) -> Timestamp {
        // The lower bound uses only fresh readings. Otherwise old readings of clocks that were wrong on different days
        // could add up to a quorum, and force the time forward.
        let earliest = membership.quorum_value(|id| match self.samples.get(&id) {
            Some(Sample { reading, freshness }) if !freshness.has_expired() => reading.latest(),
            _ => Timestamp(0),
        });
        // The upper bound must use old readings too. If this server's monotonic clock jumps, all readings suddenly look
        // old, and that is exactly when the bound is needed.
        let latest = membership.quorum_value(|id| match self.samples.get(&id) {
            Some(Sample { reading, .. }) => reading.wall.after(self.tolerance).max(reading.log),
            None => Timestamp(0),
        });
        self.now().clamp(earliest, latest)
    }

    /// Returns this server's own estimate of the log time, without consulting the other members.
    pub(super) fn now(&self) -> Timestamp {
        Timestamp::after_epoch(self.count)
    }

    /// Returns a lower bound for the timestamp of the next entry. Unlike `entry_time`, this works on any server.
    ///
    /// The timestamp of the last entry is always such a bound. A later time is returned only if both of this server's
    /// clocks have reached it, because the monotonic clock can drift during weeks without entries. Both local clocks
    /// could also be ahead, so if there are fresh readings of other servers, one of them must have reached that time
    /// too.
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

    /// Remembers how far the log time is ahead of the wall clocks now. `lead` keeps returning this value until the
    /// measurement differs from it by more than `LEAD_HYSTERESIS`.
    pub(super) fn settle_lead(&mut self, raft: &Raft) {
        self.settled_lead = self.lead(raft);
    }

    /// Returns how far the log time is ahead of the wall clocks of a quorum.
    ///
    /// A follower considers only its own reading and that of its leader. It hears from the other followers so rarely
    /// that their readings would keep expiring, which would make the warning flap.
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

    /// Returns a warning if the log time is too far ahead of the wall clocks of a quorum.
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

/// Rounds the number of seconds in the warning to a multiple of five, or to two significant digits if that is coarser.
/// The exact number shrinks continuously, and each change of the warning's text would be logged.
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
