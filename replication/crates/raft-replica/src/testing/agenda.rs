//! Virtual time, and the events that are scheduled in it.

use std::collections::VecDeque;
use std::time::Duration;

#[derive(Debug)]
pub(super) struct Agenda<T> {
    now: Duration,
    /// The scheduled items, sorted by time. Items with the same time stay in the order in which
    /// they were added. Most new items are due soon and so belong near the front, where a
    /// `VecDeque` inserts cheaply.
    planned: VecDeque<(Duration, T)>,
}

impl<T> Agenda<T> {
    pub(super) fn new() -> Self {
        Self { now: Duration::ZERO, planned: VecDeque::new() }
    }

    pub(super) fn now(&self) -> Duration {
        self.now
    }

    pub(super) fn plan(&mut self, delay: Duration, item: T) {
        let at = self.now + delay;
        let place = self.planned.partition_point(|(other, _)| *other <= at);
        self.planned.insert(place, (at, item));
    }

    /// Advances the time to the next item, and returns that item. If no item is due by `end`,
    /// advances the time to `end` and returns `None`.
    pub(super) fn next_until(&mut self, end: Duration) -> Option<T> {
        let is_due = self.planned.front().is_some_and(|(at, _)| *at <= end);
        if !is_due {
            self.now = end;
            return None;
        }
        let (at, item) = self.planned.pop_front()?;
        self.now = at;
        Some(item)
    }
}
