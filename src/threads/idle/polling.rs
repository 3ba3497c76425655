//! Decides when the input thread polls the network instead of sleeping.

use std::time::Duration;

/// Envelopes are frequent if they arrive less than this apart.
const FREQUENT: Duration = Duration::from_millis(1);

/// How long the thread polls after a frequent envelope.
const POLL_TIME: Duration = Duration::from_micros(500);

/// If a yield takes longer than this, other threads have used whole time slices. The system prefers
/// threads that wake from a sleep, so polling would then delay the next envelope.
const SLOW_YIELD: Duration = Duration::from_millis(2);

/// How long the thread does not poll after it has found the machine busy.
const COOLDOWN: Duration = Duration::from_millis(100);

/// The state of [`Idle::Poll`](super::Idle::Poll) in the input thread.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InputPolling {
    delivered_at: Option<Duration>,
    polls_until: Duration,
    cooldown_until: Duration,
}

impl InputPolling {
    /// Notes that envelopes have entered the inbox.
    pub(crate) fn handle_delivery(&mut self, now: Duration) {
        let previous = self.delivered_at.replace(now);
        if previous.is_some_and(|previous| now < previous + FREQUENT) {
            self.polls_until = now + POLL_TIME;
        }
    }

    /// Notes that the thread has yielded at `began`, and runs again.
    pub(crate) fn handle_yield(&mut self, began: Duration, now: Duration) {
        if now > began + SLOW_YIELD {
            self.cooldown_until = now + COOLDOWN;
        }
    }

    pub(crate) fn should_poll(&self, now: Duration) -> bool {
        (self.cooldown_until..self.polls_until).contains(&now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MICROSECOND: Duration = Duration::from_micros(1);

    /// Delivers two envelopes, the second one at `now`. Returns whether the thread polls then.
    fn polls_after_pair(polling: &mut InputPolling, apart: Duration, now: Duration) -> bool {
        polling.handle_delivery(now - apart);
        polling.handle_delivery(now);
        polling.should_poll(now)
    }

    #[test]
    fn the_thread_polls_briefly_and_only_after_frequent_envelopes() {
        let mut polling = InputPolling::default();
        assert!(!polls_after_pair(&mut polling, FREQUENT, FREQUENT));
        let now = Duration::from_secs(1);
        assert!(polls_after_pair(&mut polling, FREQUENT - MICROSECOND, now));
        assert!(polling.should_poll(now + POLL_TIME - MICROSECOND));
        assert!(!polling.should_poll(now + POLL_TIME));
    }

    #[test]
    fn the_thread_does_not_poll_on_a_busy_machine() {
        let mut polling = InputPolling::default();
        let now = Duration::from_secs(1);
        polling.handle_yield(now - SLOW_YIELD, now);
        assert!(polls_after_pair(&mut polling, MICROSECOND, now));
        polling.handle_yield(now - SLOW_YIELD - MICROSECOND, now);
        assert!(!polls_after_pair(&mut polling, MICROSECOND, now + COOLDOWN - MICROSECOND));
        assert!(polling.should_poll(now + COOLDOWN));
    }
}
