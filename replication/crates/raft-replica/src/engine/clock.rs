//! Chooses the time of new log entries.
//!
//! No single clock can be trusted. A wall clock can be set to any date, and a monotonic clock can
//! run fast or jump, for example when a virtual machine moves to another host. The timestamps in
//! the log (the *log time*) must never decrease, so one reading from the far future would expire
//! every lease, and could not be undone.
//!
//! Each server therefore has two sources of time: its wall clock, and its *count*, an estimate of
//! the log time that starts from the timestamp of the last entry and advances with the monotonic
//! clock. Each packet carries both in a [`ClockReading`]. The leader stamps a new entry with its
//! own count, which is more precise than readings that are a heartbeat old, but clamps the
//! timestamp between two bounds that each need a quorum:
//!
//! - The lower bound is the latest time that a quorum of the voters has reached. A voter has
//!   reached a time if either its wall clock or its count has.
//! - The upper bound is computed in the same way, except that a *tolerance* of two election
//!   timeouts is added to each wall clock, to allow for the age of the readings.
//!
//! No tolerance is added to the counts. The followers advance their counts to the timestamp of each
//! new entry, so if a leader with a fast clock could exceed their counts, it would push the log
//! time further ahead with every round trip.
//!
//! If the wall clocks of a quorum were ahead and are then corrected, the log time stays ahead of
//! them. The difference is called the *lead*. The log time must still advance, or no lease would
//! expire until the wall clocks had caught up, so the counts keep it moving. A count runs 10%
//! slower while it is ahead of its wall clock, so the lead gradually shrinks.

use std::collections::BTreeMap;
use std::time::Duration;

use super::packet::ClockReading;
use super::timer::Timer;
use crate::consensus::{Log, Raft};
use crate::id::MemberId;
use crate::membership::Membership;
use crate::status::{Condition, ConditionKind};
use crate::timestamp::Timestamp;

/// Determines how much a server slows down its estimate of the log time while that estimate is
/// ahead of its wall clock. With a value of 10, the estimate runs one tenth slower, so that the
/// wall clock eventually catches up.
const SLOWDOWN: u32 = 10;

/// The status shows a warning if the log time (the timestamps of new entries) is ahead of the wall
/// clocks by more than this. The limit is low because a request id contains the client's wall-clock
/// time, and a busy cluster may reject an id as expired once it is a few seconds older than the log
/// time. If the log time is even slightly ahead, new ids from clients with correct clocks can
/// therefore be rejected.
const TOLERATED_LEAD: Duration = Duration::from_secs(5);

/// The warning that the log time is ahead of the wall clocks is updated only when the difference
/// has changed by more than this. The measured difference fluctuates, because clock readings can
/// arrive out of order, so the warning would otherwise flap near a threshold.
const LEAD_HYSTERESIS: Duration = Duration::from_millis(500);

/// Keeps this server's estimate of the log time, and the latest clock reading of each member.
#[derive(Debug)]
pub(super) struct Clock {
    own: MemberId,
    /// This server's estimate of the log time, as a duration since 1970. It starts from the
    /// timestamp of a recent entry, and advances with the monotonic clock.
    count: Duration,
    /// The timestamp that the last log entry had at the previous tick. `follow_entry` compares it
    /// with the current one to detect that the log has a new last entry.
    last: Timestamp,
    samples: BTreeMap<MemberId, Sample>,
    /// The maximum age at which a member's clock reading still counts as fresh. A member's clock
    /// may have advanced by this much since its reading, so the timestamp of a new entry may also
    /// be this far ahead of the reported wall clocks.
    tolerance: Duration,
    /// How far the log time was ahead of the wall clocks at the last call of
    /// [`settle_lead`](Self::settle_lead).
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

    /// Advances the clock by `elapsed`, and returns the reading that this server puts into its
    /// packets. The caller must call this at the start of a turn, before any input changes `log`.
    /// Otherwise `elapsed` would be added to the timestamp of an entry that has only just arrived.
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

    /// Corrects this server's estimate of the log time (`count`) when the log has a new last entry.
    /// `last` is the timestamp of that entry.
    fn follow_entry(&mut self, last: Timestamp) {
        if last == self.last {
            return;
        }
        // An entry is always slightly old when it arrives, so `count` is normally a little ahead of
        // the entry's timestamp. Leave `count` alone in that case. Resetting it for every entry
        // would discard the time that has passed since the entry was stamped. In a busy cluster
        // whose log time is ahead of the wall clocks, the log time would then stand still.
        //
        // However, reset `count` if it is far ahead of the entry, which means that the monotonic
        // clock has jumped. If such errors were never corrected, separate jumps on different
        // servers could accumulate over days, until a quorum agreed on a wrong time.
        let has_run_away = self.now().ahead_of(last) > self.tolerance;
        let was_log_replaced = last < self.last;
        if has_run_away || was_log_replaced || self.now() < last {
            self.count = last.since_epoch();
        }
        self.last = last;
    }

    /// Records a member's clock reading, unless a later one is still fresh.
    ///
    /// Packets overtake each other. On a slow link, one with commands arrives seconds after the
    /// heartbeats that followed it. Both its times are then behind, whereas setting a wall clock
    /// back leaves the count alone. If both really went back, the later reading soon expires.
    pub(super) fn observe(&mut self, member: MemberId, reading: ClockReading) {
        let is_later =
            |known: &Sample| known.reading.wall > reading.wall && known.reading.log >= reading.log;
        let known = self.samples.get(&member).filter(|known| !known.freshness.has_expired());
        if member != self.own && known.is_some_and(is_later) {
            return;
        }
        self.samples.insert(member, Sample { reading, freshness: Timer::after(self.tolerance) });
    }

    /// Returns the time for a new entry.
    ///
    /// Only a leader calls this. Followers rarely exchange packets with each other, so they lack
    /// fresh readings from a quorum, and their membership may be outdated.
    pub(super) fn entry_time(&self, membership: &Membership) -> Timestamp {
        // Compute the lower bound for the timestamp from fresh readings only. Suppose that one
        // server's clock was far ahead yesterday, and another's is far ahead today. If the old
        // reading still counted, the two readings could form a quorum and force the log time
        // forward.
        let earliest = membership.quorum_value(|id| match self.samples.get(&id) {
            Some(Sample { reading, freshness }) if !freshness.has_expired() => reading.latest(),
            _ => Timestamp(0),
        });
        // Compute the upper bound from all readings, including expired ones. The upper bound
        // protects against a jump of this server's monotonic clock, and such a jump makes all
        // readings expire at once.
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

    /// Returns a lower bound for the timestamp of the next entry. Unlike `entry_time`, this works
    /// on any server.
    ///
    /// Timestamps never decrease, so the timestamp of the last entry is always a valid bound, but
    /// in an idle cluster it can be weeks old. This function returns a later time if both this
    /// server's wall clock and its estimate of the log time have reached that time. The estimate
    /// alone is not enough, because it drifts with the monotonic clock. Both local values could be
    /// ahead, so the leader, which hears a quorum, must have reached that time as well.
    pub(super) fn lower_bound(&self, raft: &Raft) -> Timestamp {
        let wall = self.samples.get(&self.own).map_or(Timestamp(0), |own| own.reading.wall);
        self.now().min(wall).min(self.leaders_time(raft)).max(raft.log().last_time())
    }

    /// Returns the time that the leader would give an entry now, or zero if this server has not
    /// heard a leader recently.
    fn leaders_time(&self, raft: &Raft) -> Timestamp {
        if raft.is_leader() {
            return self.entry_time(raft.log().membership());
        }
        match raft.leader().and_then(|leader| self.samples.get(&leader)) {
            Some(Sample { reading, freshness }) if !freshness.has_expired() => {
                let age = self.tolerance - freshness.remaining();
                reading.log.after(age)
            }
            _ => Timestamp(0),
        }
    }

    /// Returns the reading that this server sends to the others. A leader's estimate of the log
    /// time can run ahead of what a quorum allows, so a leader reports no later time than it would
    /// give an entry. Followers rely on that in `lower_bound`.
    pub(super) fn announced(&self, own: ClockReading, raft: &Raft) -> ClockReading {
        if !raft.is_leader() {
            return own;
        }
        ClockReading { log: own.log.min(self.entry_time(raft.log().membership())), ..own }
    }

    /// Remembers how far the log time is ahead of the wall clocks now. `lead` keeps returning this
    /// value until the measurement differs from it by more than `LEAD_HYSTERESIS`.
    pub(super) fn settle_lead(&mut self, raft: &Raft) {
        self.settled_lead = self.lead(raft);
    }

    /// Returns how far the log time is ahead of the wall clocks of a quorum.
    ///
    /// A follower considers only its own clock reading and that of its leader. Followers rarely
    /// hear from each other, so the other followers' readings would alternate between fresh and
    /// expired, and the warning that is based on this value would flap.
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

/// Rounds `lead` for display in the warning, to a multiple of five seconds or to two significant
/// digits, whichever is coarser. Each change of the warning's text is logged, and the exact value
/// changes all the time, so an unrounded value would flood the application's log.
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

    /// Returns the clock of member 1 at an entry of second 100, when all three members read that
    /// time.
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
