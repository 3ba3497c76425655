//! Makes an idle leader append an empty entry when the state machine's deadline is due. The state
//! machine learns the time only from log entries, so without such an entry, `on_deadline` would not
//! run in an idle cluster.

use std::time::Duration;

use super::clock::Clock;
use super::timer::Timer;
use crate::consensus::Raft;
use crate::id::MemberId;
use crate::machine::Deadline;

/// The most empty entries that the leader appends for deadlines in one heartbeat interval.
const ENTRIES_PER_INTERVAL: u32 = 5;

#[derive(Debug)]
pub(super) struct Deadlines {
    heartbeat_interval: Duration,
    /// The next time at which this server's state machine wants `on_deadline` to be called, if any.
    own: Option<Deadline>,
    /// Limits how often a leader appends an entry for a deadline, and how often a follower sends a
    /// reminder.
    pause: Timer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum Decision {
    Wait,
    /// Append an empty entry. Its timestamp is at or after the deadline, so each server calls
    /// `on_deadline` when it applies the entry.
    Append,
    /// Send the leader a reminder that this deadline is overdue, so that the leader appends an
    /// entry for it.
    Remind(MemberId, Deadline),
}

impl Deadlines {
    pub(super) fn new(heartbeat_interval: Duration) -> Self {
        Self { heartbeat_interval, own: None, pause: Timer::default() }
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.pause.tick(elapsed);
    }

    pub(super) fn handle_applied(&mut self, deadline: Option<Deadline>) {
        self.own = deadline;
    }

    /// Returns whether a new entry would make the state machine run `on_deadline`, as far as this
    /// server has applied the log.
    pub(super) fn is_due(&self, clock: &Clock) -> bool {
        self.own.is_some_and(|deadline| deadline.time <= clock.now())
    }

    /// Decides whether this server must append an entry for a deadline. The deadline comes either
    /// from a follower's reminder, or from this server's own state machine.
    pub(super) fn handle_reminder(
        &mut self,
        deadline: Deadline,
        raft: &Raft,
        clock: &Clock,
    ) -> Decision {
        if !needs_entry(deadline, raft) {
            return Decision::Wait;
        }
        let now = clock.entry_time(raft.log().membership());
        if now >= deadline.time && self.pause.fire(self.heartbeat_interval / ENTRIES_PER_INTERVAL) {
            return Decision::Append;
        }
        Decision::Wait
    }

    /// Decides what to do about the deadline of this server's own state machine. A leader appends
    /// an entry when the deadline is due, and a follower reminds the leader when it is overdue.
    pub(super) fn poll(&mut self, raft: &Raft, clock: &Clock) -> Decision {
        let Some(deadline) = self.own else { return Decision::Wait };
        let Some(leader) = raft.leader() else { return Decision::Wait };
        if raft.is_leader() {
            return self.handle_reminder(deadline, raft, clock);
        }
        // Send the leader a reminder if the deadline is overdue. The leader normally learns of a
        // deadline from its own state machine. If that state machine hangs, only a follower's
        // reminder can make the leader append an entry for the deadline.
        let overdue_for = clock.now().ahead_of(deadline.time);
        if overdue_for > self.heartbeat_interval && self.pause.fire(self.heartbeat_interval) {
            return Decision::Remind(leader, deadline);
        }
        Decision::Wait
    }

    /// Returns the time until this leader must append an entry for its deadline, or `None` if no
    /// such entry is needed.
    pub(super) fn poll_timeout(&self, raft: &Raft, clock: &Clock) -> Option<Duration> {
        let deadline = self.own?;
        if !needs_entry(deadline, raft) {
            return None;
        }
        let now = clock.entry_time(raft.log().membership());
        let left = deadline.time.ahead_of(now);
        Some(left.max(self.pause.remaining()))
    }
}

/// Returns whether this server has to append an entry once `deadline` is due. That is the case if
/// this server is a leader that accepts proposals, and its log does not yet contain an entry that
/// will trigger `on_deadline` for this deadline.
fn needs_entry(deadline: Deadline, raft: &Raft) -> bool {
    let log = raft.log();
    let lacks_entry = log.last_time() < deadline.time || log.last().index == deadline.after;
    raft.accepts_proposals() && lacks_entry
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::Log;
    use crate::engine::tests::{follower_of, leader};
    use crate::entry::Payload;
    use crate::id::Index;
    use crate::membership::tests::voters;
    use crate::timestamp::Timestamp;

    const INTERVAL: Duration = Duration::from_millis(50);
    const DUE: Duration = Duration::from_secs(1);
    const MICROSECOND: Duration = Duration::from_micros(1);

    fn deadline() -> Deadline {
        Deadline { time: Timestamp::after_epoch(DUE), after: Index(1) }
    }

    fn deadlines() -> Deadlines {
        let mut deadlines = Deadlines::new(INTERVAL);
        deadlines.handle_applied(Some(deadline()));
        deadlines
    }

    fn clock_at(time: Duration) -> Clock {
        let mut clock = Clock::new(MemberId(1), Duration::MAX);
        clock.tick(time, Timestamp::after_epoch(time), &Log::default());
        clock
    }

    #[test]
    fn a_leader_appends_when_the_deadline_is_due_and_then_pauses() {
        let raft = leader(voters(&[1]));
        let mut deadlines = deadlines();
        let early = clock_at(DUE - MICROSECOND);
        assert_eq!(deadlines.poll(&raft, &early), Decision::Wait);
        assert_eq!(deadlines.poll_timeout(&raft, &early), Some(MICROSECOND));

        let due = clock_at(DUE);
        assert_eq!(deadlines.poll(&raft, &due), Decision::Append);
        assert_eq!(deadlines.poll(&raft, &due), Decision::Wait);
        assert_eq!(deadlines.poll_timeout(&raft, &due), Some(INTERVAL / 5));
    }

    #[test]
    fn an_entry_that_is_under_way_serves_the_deadline() {
        let mut raft = leader(voters(&[1]));
        let clock = clock_at(DUE);
        raft.propose(Payload::Noop, clock.now());
        assert_eq!(deadlines().poll(&raft, &clock), Decision::Wait);
        assert_eq!(deadlines().poll_timeout(&raft, &clock), None);
    }

    #[test]
    fn a_follower_reminds_its_leader_only_of_an_overdue_deadline() {
        let raft = follower_of(MemberId(2), voters(&[1, 2, 3]));
        let mut deadlines = deadlines();
        assert_eq!(deadlines.poll(&raft, &clock_at(DUE + INTERVAL)), Decision::Wait);

        let late = clock_at(DUE + INTERVAL + MICROSECOND);
        assert_eq!(deadlines.poll(&raft, &late), Decision::Remind(MemberId(2), deadline()));
        assert_eq!(deadlines.poll(&raft, &late), Decision::Wait);
    }

    #[test]
    fn a_follower_appends_nothing_for_a_reminder() {
        let raft = follower_of(MemberId(2), voters(&[1, 2, 3]));
        let decision = deadlines().handle_reminder(deadline(), &raft, &clock_at(DUE));
        assert_eq!(decision, Decision::Wait);
    }
}
