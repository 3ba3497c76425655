//! Detects suspensions: periods in which the input or output thread could not run, for example
//! because of Ctrl-Z or a frozen virtual machine.
//!
//! Healthy peers seem silent during a suspension, so the thread extends its timers afterwards,
//! through the methods called `handle_suspension`. If you add a timer that waits for a peer, give
//! it such a method. Three kinds of times are not adjusted: the timeouts of `ask` and `flush`,
//! because their callers expect to return on time, the times in the diagnosis of an outage, and the
//! intervals of periodic work.
//!
//! It would be simpler to stop the clock during a suspension. But the two threads share the clock,
//! and one can stall alone, for example in a slow log subscriber. Stopping the clock would then
//! keep the other thread from sending heartbeats, and letting the clock run would make the stalled
//! thread time out its peers. A stopped clock would also distort the timestamps that congestion
//! control uses.

mod run_delay;

use std::path::Path;
use std::time::Duration;

use self::run_delay::{OF_THIS_THREAD, RunDelay};

use crate::time::Time;

/// Detects when a thread runs later than planned, because the process was stopped or the machine
/// was busy. Cassandra calls this a local pause.
///
/// A suspended thread cannot receive anything, so healthy peers appear silent. The input and output
/// threads therefore extend their timeouts by the length of the suspension, to avoid declaring
/// those peers down.
#[derive(Debug)]
pub(crate) struct SuspensionDetector {
    /// The time at which the thread planned to run again, or `None` if it sleeps without a
    /// deadline.
    due: Option<Time>,
    /// How late the thread may wake up before the delay counts as a suspension.
    tolerance: Duration,
    /// The total time for which the thread should have run but did not.
    lost: Duration,
    /// The operating system's measurement of how long the thread has waited for a processor.
    ///
    /// The clock alone misses some delays. For example, the thread plans to sleep for 500 ms, but a
    /// frame wakes it after 10 ms. The thread then waits 200 ms for a processor, and still seems to
    /// be early.
    run_delay: Option<RunDelay>,
}

/// If the input thread runs late by more than this, the delay counts towards `Stats::paused`. The
/// value is high enough to exclude ordinary scheduling delays, and low enough to catch CPU
/// throttling, which stops a process until Linux renews its CPU quota, every 100 ms.
const MIN_LOST: Duration = Duration::from_millis(50);

impl SuspensionDetector {
    pub(crate) fn new(tolerance: Duration, now: Time) -> Self {
        Self { due: Some(now), tolerance, lost: Duration::ZERO, run_delay: None }
    }

    /// Makes the detector use the operating system's scheduling statistics in addition to the
    /// clock. The statistics are kept per thread, so this method must be called on the thread that
    /// the detector watches.
    pub(crate) fn watch_this_thread(&mut self, now: Time) {
        self.run_delay = RunDelay::open(Path::new(OF_THIS_THREAD), now);
    }

    /// Records the time at which the thread plans to wake up. `None` means that the thread sleeps
    /// without a deadline.
    pub(crate) fn sleep(&mut self, until: Option<Time>) {
        self.due = until;
    }

    /// Records that the thread is running again, and compares `now` with the wake-up time that was
    /// passed to `sleep`. Returns the delay if it is long enough to count as a suspension.
    pub(crate) fn wake(&mut self, now: Time) -> Option<Duration> {
        let suspension = now.duration_since(self.due.unwrap_or(now));
        self.due = Some(now);
        let waited = match &mut self.run_delay {
            Some(delay) => delay.growth(now),
            None => Duration::ZERO,
        };
        let lost = suspension.max(waited);
        if lost > MIN_LOST {
            self.lost += lost;
        }
        (suspension > self.tolerance).then_some(suspension)
    }

    /// Returns the total time that the thread has lost by waking up late or waiting for a
    /// processor. Every delay above `MIN_LOST` counts, whether or not `wake` has reported it.
    pub(crate) fn lost(&self) -> Duration {
        self.lost
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::tests::fixtures::{at, ms};

    #[test]
    fn a_thread_without_a_deadline_is_not_suspended() {
        let mut detector = SuspensionDetector::new(ms(1_000), at(0));
        detector.sleep(None);
        assert_eq!(detector.wake(at(100_000)), None);
        assert_eq!(detector.lost(), ms(0));
    }

    #[test]
    fn tolerated_delays_add_up() {
        let mut detector = SuspensionDetector::new(ms(1_000), at(0));
        for now in [90, 110, 300] {
            assert_eq!(detector.wake(at(now)), None);
        }
        assert_eq!(detector.lost(), ms(90 + 190), "20 ms do not count");
        detector.sleep(Some(at(500)));
        assert_eq!(detector.wake(at(400)), None, "it was not late");
        assert_eq!(detector.lost(), ms(280), "it was not late");
    }

    #[test]
    fn the_delay_between_waking_and_running_counts_as_lost() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("schedstat");
        let write =
            |waited: Duration| fs::write(&file, format!("7 {} 3\n", waited.as_nanos())).unwrap();
        write(ms(1_000));
        let mut detector = SuspensionDetector::new(ms(1_000), at(0));
        detector.run_delay = RunDelay::open(&file, at(0));
        let mut wakes = |now, waited| {
            detector.sleep(Some(at(10_000)));
            write(ms(waited));
            assert_eq!(detector.wake(at(now)), None);
            detector.lost()
        };
        assert_eq!(wakes(100, 1_090), ms(90));
        assert_eq!(wakes(101, 1_200), ms(90), "the file was read just now");
        assert_eq!(wakes(300, 1_200), ms(200));
        assert_eq!(wakes(400, 1_250), ms(200), "50 ms do not count");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn linux_reports_how_long_a_thread_has_waited() {
        let mut detector = SuspensionDetector::new(ms(1_000), at(0));
        detector.watch_this_thread(at(0));
        assert!(detector.run_delay.is_some());
    }
}
