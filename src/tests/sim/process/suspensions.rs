//! Records the suspensions of a process, which the server must not count as time spent waiting.

use std::ops::Range;
use std::time::Duration;

use crate::time::Time;

pub(super) struct Suspensions {
    /// How much of a suspension a server may fail to notice. A thread plans to sleep for up to one
    /// heartbeat interval, and may wake up one more interval late without suspecting a suspension.
    tolerance: Duration,
    all: Vec<Range<Time>>,
}

impl Suspensions {
    pub(super) fn new(heartbeat: Duration) -> Self {
        Self { tolerance: heartbeat * 2, all: Vec::new() }
    }

    /// Begins a suspension, or prolongs the current one.
    pub(super) fn begin(&mut self, until: Time, now: Time) {
        match self.all.last_mut() {
            Some(last) if last.end > now => last.end = until,
            _ => self.all.push(now..until),
        }
    }

    pub(super) fn end(&mut self, now: Time) {
        if let Some(last) = self.all.last_mut() {
            last.end = last.end.min(now);
        }
    }

    /// Returns an upper bound on the time that the server counts as elapsed between `since` and
    /// `now`. It includes the part of each suspension that the server may fail to notice.
    pub(super) fn awake(&self, since: Time, now: Time) -> Duration {
        let later = self.all.iter().filter(|suspension| suspension.start >= since);
        let noticed = |suspension: &Range<Time>| {
            (suspension.end - suspension.start).saturating_sub(self.tolerance)
        };
        (now - since).saturating_sub(later.map(noticed).sum())
    }

    /// Returns a lower bound on the time that the server counts as elapsed between `since` and
    /// `now`. It excludes all suspensions in full.
    pub(super) fn surely_awake(&self, since: Time, now: Time) -> Duration {
        let later = self.all.iter().filter(|suspension| suspension.end >= since);
        (now - since)
            .saturating_sub(later.map(|suspension| suspension.end - suspension.start).sum())
    }

    /// Returns `time`, or the beginning of the suspension that contains it.
    pub(super) fn last_awake(&self, time: Time) -> Time {
        let suspension = self.all.iter().find(|suspension| suspension.contains(&time));
        suspension.map_or(time, |suspension| suspension.start)
    }
}
