//! Decides whether the output thread polls for work before it sleeps.

use std::thread;
use std::time::Duration;

use crate::time::Time;

/// Whether a server spends CPU time on lower latency, by polling for work before it sleeps. See
/// [`Builder::busy_poll`](crate::Builder::busy_poll).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum BusyPoll {
    /// The output thread polls for up to 150 µs before it sleeps, if more work is likely to arrive
    /// that soon. It expects so if its previous wait was shorter than 150 µs. It does not poll
    /// while the machine is busy.
    #[default]
    Adaptive,
    /// The threads sleep as soon as there is no work.
    Never,
}

/// How long a thread polls for work before it sleeps. The answer to a message often arrives within
/// this time, and waking a thread takes longer than polling.
const POLL_TIME: Duration = Duration::from_micros(150);

/// If `thread::yield_now` takes longer than this, the machine is busy, and polling would only waste
/// CPU time.
const SLOW_YIELD: Duration = Duration::from_micros(150);

/// How long busy polling stays off after a slow `thread::yield_now` has shown that other threads
/// need the processor.
const COOLDOWN: Duration = Duration::from_millis(500);

/// Decides whether the idle output thread polls for work or goes to sleep. While the thread polls,
/// it yields the processor after each attempt, so that other threads can run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Poller {
    mode: BusyPoll,
    /// When the thread ran out of work.
    since: Option<Time>,
    yielded_at: Option<Time>,
    /// Whether work arrived within `POLL_TIME` the last time the thread was idle. If it did,
    /// polling is likely to pay off again.
    is_worthwhile: bool,
    cooldown_until: Time,
}

impl Poller {
    pub(crate) fn new(mode: BusyPoll) -> Self {
        Self {
            mode,
            since: None,
            yielded_at: None,
            is_worthwhile: false,
            cooldown_until: Time::START,
        }
    }

    /// Records that the thread has found work.
    pub(crate) fn on_work(&mut self, now: Time) {
        self.yielded_at = None;
        if let Some(since) = self.since.take() {
            self.is_worthwhile = now < since + POLL_TIME;
        }
    }

    /// Decides what the thread does when it has found no work. If the thread should keep polling,
    /// this method yields the processor and returns `true`. If the thread should sleep, it returns
    /// `false`.
    pub(crate) fn stays_awake(&mut self, now: Time) -> bool {
        let awake = match self.mode {
            BusyPoll::Adaptive => self.should_poll(now),
            BusyPoll::Never => false,
        };
        if awake {
            self.yielded_at = Some(now);
            thread::yield_now();
        }
        awake
    }

    fn should_poll(&mut self, now: Time) -> bool {
        let yielded_at = self.yielded_at.take();
        if yielded_at.is_some_and(|yielded_at| now > yielded_at + SLOW_YIELD) {
            self.cooldown_until = now + COOLDOWN;
        }
        let since = *self.since.get_or_insert(now);
        self.is_worthwhile && now < since + POLL_TIME && now >= self.cooldown_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn micros(number: u64) -> Duration {
        Duration::from_micros(number)
    }

    fn at(number: u64) -> Time {
        Time::after_start(micros(number))
    }

    /// Returns how long a thread stays awake if it runs out of work at `from` and then polls every
    /// `step`.
    fn awake_for(poller: &mut Poller, from: Time, step: Duration) -> Duration {
        let mut now = from;
        while poller.stays_awake(now) {
            now += step;
        }
        assert!(!poller.stays_awake(now + micros(1)), "the thread sleeps until there is work");
        now - from
    }

    #[test]
    fn a_thread_polls_if_its_last_work_arrived_soon() {
        let mut poller = Poller::new(BusyPoll::Adaptive);
        assert_eq!(awake_for(&mut poller, at(0), micros(10)), micros(0));
        poller.on_work(at(0) + POLL_TIME - micros(1));
        assert_eq!(awake_for(&mut poller, at(210), micros(10)), POLL_TIME);
        poller.on_work(at(210) + POLL_TIME);
        assert_eq!(awake_for(&mut poller, at(1_010), micros(10)), micros(0));
    }

    #[test]
    fn a_thread_does_not_poll_on_a_busy_machine() {
        let mut poller = Poller::new(BusyPoll::Adaptive);
        let mut run_out_at = |from: Time, step| {
            poller.on_work(from);
            poller.stays_awake(from);
            poller.on_work(from + micros(1));
            awake_for(&mut poller, from + micros(2), step)
        };
        assert_eq!(run_out_at(at(0), SLOW_YIELD), SLOW_YIELD, "a yield may take this long");
        assert_eq!(run_out_at(at(500), SLOW_YIELD + micros(1)), SLOW_YIELD + micros(1));
        assert_eq!(run_out_at(at(1_000), micros(10)), micros(0));
        assert_eq!(run_out_at(at(1_000) + COOLDOWN, micros(10)), POLL_TIME);
    }

    #[test]
    fn polling_can_be_switched_off() {
        let mut sleeping = Poller::new(BusyPoll::Never);
        for now in (0..1_000).map(at) {
            sleeping.on_work(now);
            assert!(!sleeping.stays_awake(now));
        }
    }
}
