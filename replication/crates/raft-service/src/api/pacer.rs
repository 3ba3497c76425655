//! Limits the rate of requests by letting them wait.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

/// A token bucket that admits tasks in the order of their arrival. A task that is cancelled while
/// it waits does not use up a token.
pub(super) struct Pacer {
    interval: Duration,
    burst: u32,
    /// The time at which the bucket is full again.
    full_at: Mutex<Instant>,
}

impl Pacer {
    /// Creates a pacer that admits one task per `interval` on average. After an idle period, up to
    /// `burst` additional tasks pass without waiting.
    pub(super) fn new(interval: Duration, burst: u32) -> Self {
        Self { interval, burst, full_at: Mutex::new(Instant::now()) }
    }

    pub(super) async fn admit(&self) {
        let mut full_at = self.full_at.lock().await;
        let now = Instant::now();
        let owed = full_at.saturating_duration_since(now);
        if let Some(excess) = owed.checked_sub(self.interval * self.burst) {
            sleep_until(now + excess).await;
        }
        *full_at = now + owed + self.interval;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn millis_for(tasks: u32, pacer: &Pacer) -> u128 {
        let begun = Instant::now();
        for _ in 0..tasks {
            pacer.admit().await;
        }
        begun.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_passes_at_once_and_later_tasks_at_the_rate() {
        let pacer = Pacer::new(Duration::from_micros(500), 100);
        for _ in 0..2 {
            assert_eq!(millis_for(100, &pacer).await, 0);
            assert_eq!(millis_for(2_000, &pacer).await, 1_000);
            tokio::time::advance(Duration::from_secs(3_600)).await;
        }
    }
}
