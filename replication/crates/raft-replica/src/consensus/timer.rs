//! The randomized election timeout (§3.4).
//!
//! Members time out at different moments, so one of them usually wins before the next one campaigns. Unlike in the
//! thesis, the random part of the timeout grows after each failed election, so that elections can succeed even with
//! slow links and disks. Any timeout is safe: the timer decides when a member campaigns, but never which member may win
//! (§3.9).

use std::time::Duration;

/// The maximum number of times that failed elections double the random part of the timeout.
const MAX_DOUBLINGS: u32 = 3;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct ElectionTimer {
    timeout: Duration,
    remaining: Duration,
    /// How many terms this member has entered since it last had a leader. The random part of the timeout grows with
    /// this count. A partitioned member does not back off, because its `PreVote` fails and so begins no new term.
    elections: u32,
    seed: u64,
}

impl ElectionTimer {
    pub(super) fn new(timeout: Duration, seed: u64) -> Self {
        Self { timeout, remaining: timeout, elections: 0, seed }
    }

    pub(super) fn remaining(&self) -> Duration {
        self.remaining
    }

    pub(super) fn has_expired(&self) -> bool {
        self.remaining.is_zero()
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.remaining = self.remaining.saturating_sub(elapsed);
    }

    pub(super) fn reset(&mut self) {
        self.remaining = self.timeout + self.jitter();
    }

    /// Makes the timer expire soon, after at most a quarter of the timeout's random part. The delay is still random, so
    /// that members that react to the same event do not all campaign at once.
    pub(super) fn shorten(&mut self) {
        let soon = self.jitter() / 4;
        self.remaining = self.remaining.min(soon);
    }

    pub(super) fn handle_new_term(&mut self) {
        self.elections = self.elections.saturating_add(1);
    }

    /// Restarts the timer because there is a leader, and resets the back-off from failed elections.
    pub(super) fn handle_leader(&mut self) {
        self.elections = 0;
        self.reset();
    }

    /// Returns the random part of the timeout. Its range doubles with each failed election, up to `MAX_DOUBLINGS`
    /// times.
    fn jitter(&mut self) -> Duration {
        let mut random = fastrand::Rng::with_seed(self.seed);
        self.seed = random.u64(..);
        let doublings = self.elections.saturating_sub(1).min(MAX_DOUBLINGS);
        self.timeout.mul_f64(random.f64()) * (1 << doublings)
    }
}
