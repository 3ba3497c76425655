//! Decides whether the output thread polls for work before it sleeps.
//!
//! The thread can find out whether polling pays only by trying it, because polling itself shortens
//! the waits for work that the thread measures. So the thread keeps an *account* of the time that
//! its polls have saved and wasted. A poll that finds work within `POLL_TIME` has saved the cost of
//! a wake-up. Any other poll has wasted its whole duration, for example one that yielded the core
//! to another thread for a full time slice. The thread polls only while the waste, minus the
//! savings, is a small share of its time.

use std::thread;
use std::time::Duration;

use crate::time::Time;

/// Whether a server spends CPU time on lower latency, by polling for work before it sleeps. See
/// [`Builder::busy_poll`](crate::Builder::busy_poll).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum BusyPoll {
    /// The output thread polls for up to 250 µs before it sleeps, as long as more work usually
    /// arrives that soon. If work usually arrives later, or if the machine is busy, the thread
    /// spends less than 1 % of its time on further attempts to poll. It does not poll after it has
    /// sent several questions or answers at once.
    #[default]
    Adaptive,
    /// The threads sleep as soon as there is no work.
    Never,
}

/// How long a thread polls for work before it sleeps.
const POLL_TIME: Duration = Duration::from_micros(250);

/// If the last wait for work took at least this long, the thread does not poll during the next
/// wait. Polling shortens a wait somewhat, but a wait this long would still exceed [`POLL_TIME`].
const LONG_WAIT: Duration = Duration::from_micros(600);

/// What it costs to wake a thread.
const WAKE_UP_COST: Duration = Duration::from_micros(20);

/// Polling may waste at most `1 / WASTE_DIVISOR` of the thread's time.
const WASTE_DIVISOR: u32 = 128;

/// The most polling time that the thread can save up as credit, and waste later. Without credit,
/// one brief delay on the machine would make the thread stop polling.
///
/// This is also the most waste that a single poll can add to the account, even if the process was
/// suspended during the poll.
const RESERVE: Duration = Duration::from_millis(5);

/// Decides whether an idle output thread polls for work or sleeps. While the thread polls, it
/// yields the processor after each attempt, so that other threads can run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BusyPoller {
    mode: BusyPoll,
    /// When the thread ran out of work.
    since: Option<Time>,
    is_polling: bool,
    was_wait_short: bool,
    /// The earliest time at which the thread may poll again.
    ///
    /// This field is also the account of waste and savings. A poll that wastes 1 ms moves it later
    /// by `WASTE_DIVISOR` ms, and a poll that saves time moves it earlier by the same factor. While
    /// it lies in the past, the thread has credit.
    may_poll_at: Time,
}

impl BusyPoller {
    pub(crate) fn new(mode: BusyPoll) -> Self {
        Self { mode, ..Self::default() }
    }

    /// Records that the thread has found work.
    pub(crate) fn handle_work(&mut self, now: Time) {
        if let Some(since) = self.since.take() {
            self.was_wait_short = now - since < LONG_WAIT;
            self.end_poll(now - since, now);
        }
    }

    /// Decides what the thread does when it has found no work. If it should keep polling, this
    /// method yields the processor and returns `true`.
    pub(crate) fn stays_awake(&mut self, now: Time) -> bool {
        let waited = now - *self.since.get_or_insert(now);
        let may_poll = self.mode == BusyPoll::Adaptive && now >= self.may_poll_at;
        if may_poll && self.was_wait_short && waited < POLL_TIME {
            self.is_polling = true;
            thread::yield_now();
        } else {
            self.end_poll(waited, now);
        }
        self.is_polling
    }

    fn end_poll(&mut self, lasted: Duration, now: Time) {
        if !self.is_polling {
            return;
        }
        self.is_polling = false;
        let account = self.may_poll_at.max(now.saturating_sub(RESERVE * WASTE_DIVISOR));
        self.may_poll_at = if lasted < POLL_TIME {
            account.saturating_sub(WAKE_UP_COST * WASTE_DIVISOR)
        } else {
            account + lasted.min(RESERVE) * WASTE_DIVISOR
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const YIELD: Duration = Duration::from_micros(10);
    const TIME_SLICE: Duration = Duration::from_millis(3);

    fn micros(number: u64) -> Duration {
        Duration::from_micros(number)
    }

    struct Thread {
        poller: BusyPoller,
        now: Time,
    }

    impl Thread {
        fn new(mode: BusyPoll) -> Self {
            Self { poller: BusyPoller::new(mode), now: Time::after_start(SECOND) }
        }

        /// Simulates one wait for work, and returns how long the thread has polled. The wait lasts
        /// for `awake` if the thread polls throughout, and for `asleep` if the thread goes to
        /// sleep.
        fn wait(&mut self, awake: Duration, asleep: Duration, each_yield: Duration) -> Duration {
            let began = self.now;
            while self.now - began < awake && self.poller.stays_awake(self.now) {
                self.now += each_yield;
            }
            let polled = self.now - began;
            if polled < awake {
                self.now = self.now.max(began + asleep);
            }
            self.poller.handle_work(self.now);
            polled
        }

        /// Repeats `wait` for ten seconds, and returns the share of the time spent polling.
        fn share(&mut self, awake: Duration, asleep: Duration, each_yield: Duration) -> f64 {
            let began = self.now;
            let mut polled = Duration::ZERO;
            while self.now - began < SECOND * 10 {
                polled += self.wait(awake, asleep, each_yield);
            }
            polled.div_duration_f64(self.now - began)
        }
    }

    #[test]
    fn polling_starts_even_if_a_sleeping_thread_waits_longer_than_it_would_poll() {
        assert!(Thread::new(BusyPoll::Adaptive).share(micros(140), micros(350), YIELD) > 0.99);
    }

    #[test]
    fn one_slow_yield_does_not_stop_the_polling() {
        let mut thread = Thread::new(BusyPoll::Adaptive);
        thread.share(micros(140), micros(350), YIELD);
        assert_eq!(thread.wait(micros(140), micros(350), micros(500)), micros(500));
        assert_eq!(thread.wait(micros(140), micros(350), YIELD), micros(140));
    }

    #[test]
    fn polling_in_vain_or_on_a_busy_machine_takes_little_time_and_resumes_when_it_pays() {
        for (gap, each_yield) in [(micros(330), YIELD), (micros(100), TIME_SLICE)] {
            let mut thread = Thread::new(BusyPoll::Adaptive);
            let share = thread.share(gap, gap, each_yield);
            assert!(share > 0.0 && share < 0.01, "{share}");
            assert!(thread.share(micros(140), micros(350), YIELD) > 0.9);
        }
    }

    #[test]
    fn a_thread_with_rare_work_or_without_the_option_never_polls() {
        assert_eq!(Thread::new(BusyPoll::Adaptive).share(LONG_WAIT, LONG_WAIT, YIELD), 0.0);
        assert_eq!(Thread::new(BusyPoll::Never).share(micros(50), micros(50), YIELD), 0.0);
    }
}
