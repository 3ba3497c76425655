//! Limits how many commands are in flight, which means proposed and not yet answered.
//!
//! A proposed command cannot be taken back, and neither its cost nor the size of its response is
//! known in advance. The limit therefore adapts to the commands that finished most recently. It
//! grows by one whenever a command finishes, like TCP's window in slow start (RFC 5681, §3.1). It
//! falls if that command was slow or had a large response, or if most of the limit is unused.
//! [`Measurement::next_limit`] has the details.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::response_budget::BUDGET_BYTES;

/// The limit at the start, and while few commands arrive.
const INITIAL_LIMIT: usize = 32;

/// The highest limit. If responses suddenly become large, the limit adapts only after the first of
/// them, so this constant bounds how many large responses can arrive at once.
const MAX_LIMIT: usize = 256;

/// High latency never lowers the limit below this value. A few commands must be in flight together,
/// so that the log can write them to disk in one batch.
const MIN_LIMIT: usize = 4;

/// The target for the total size of the responses to all commands in flight.
///
/// The response budget can be exceeded by about this much. This is because a command starts as long
/// as the budget has any space left, and its response is charged only when the command finishes.
const MAX_EXPECTED_BYTES: usize = BUDGET_BYTES / 4;

/// The limit is lowered so that a command stays in flight for no longer than about this time.
const TARGET_LATENCY: Duration = Duration::from_millis(1_500);

#[derive(Debug)]
pub(super) struct ConcurrencyLimit {
    state: Mutex<State>,
    /// The permits that no command holds. Commands get them in the order of their arrival.
    free_permits: Semaphore,
}

#[derive(Debug)]
struct State {
    limit: usize,
    /// How many permits exist, whether they are free or held by a command. This can exceed `limit`
    /// after the limit has fallen. The surplus permits are removed when their commands release
    /// them.
    permits: usize,
    in_flight: usize,
    /// The last time at which a command finished, or at which a command started while no other was
    /// in flight.
    last_progress: Instant,
}

/// Allows one command to start.
#[derive(Debug)]
pub(super) struct Permit(Arc<ConcurrencyLimit>);

/// A guard that counts one command as in flight until the guard is dropped.
#[derive(Debug)]
pub(super) struct InFlight {
    permit: Permit,
    started: Instant,
    /// How many commands were in flight when this command started, including this one.
    load: usize,
}

/// The measurements of a finished command.
struct Measurement {
    /// How many commands were in flight when this command started or when it finished, whichever
    /// number is higher.
    load: usize,
    latency: Duration,
    response_bytes: usize,
}

impl ConcurrencyLimit {
    pub(super) fn new() -> Self {
        let state = State {
            limit: INITIAL_LIMIT,
            permits: INITIAL_LIMIT,
            in_flight: 0,
            last_progress: Instant::now(),
        };
        Self { state: Mutex::new(state), free_permits: Semaphore::new(INITIAL_LIMIT) }
    }

    /// Waits until another command may start.
    pub(super) async fn acquire(self: &Arc<Self>) -> Permit {
        // This cannot fail, since nothing closes the semaphore.
        if let Ok(permit) = self.free_permits.acquire().await {
            permit.forget();
        }
        Permit(Arc::clone(self))
    }

    /// Returns for how long commands have been in flight without any of them finishing. Returns
    /// zero if no command is in flight.
    pub(super) fn stall(&self) -> Duration {
        let state = self.state.lock();
        if state.in_flight == 0 { Duration::ZERO } else { state.last_progress.elapsed() }
    }

    /// Brings the number of permits in line with the limit. Only free permits can be removed, so a
    /// surplus may remain until more commands finish.
    fn adjust_permits(&self, state: &mut State) {
        if state.permits < state.limit {
            self.free_permits.add_permits(state.limit - state.permits);
            state.permits = state.limit;
        } else {
            state.permits -= self.free_permits.forget_permits(state.permits - state.limit);
        }
    }
}

impl Permit {
    pub(super) fn start(self) -> InFlight {
        let now = Instant::now();
        let mut state = self.0.state.lock();
        if state.in_flight == 0 {
            // The server has been idle for a while. A high limit that suited the previous burst may
            // not suit the next one, so fall back to the initial limit.
            if now - state.last_progress > TARGET_LATENCY {
                state.limit = state.limit.min(INITIAL_LIMIT);
                self.0.adjust_permits(&mut state);
            }
            state.last_progress = now;
        }
        state.in_flight += 1;
        let load = state.in_flight;
        drop(state);
        InFlight { permit: self, started: now, load }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.permits -= 1;
        self.0.adjust_permits(&mut state);
    }
}

impl InFlight {
    /// Records that the command has finished successfully, and adjusts the limit to its latency and
    /// the size of its response.
    ///
    /// If a command fails, the caller drops the guard without calling this, because a refusal does
    /// not show how much load the cluster can handle.
    pub(super) fn finish(self, response_bytes: usize) {
        let now = Instant::now();
        let mut state = self.permit.0.state.lock();
        let load = self.load.max(state.in_flight);
        let sample = Measurement { load, latency: now - self.started, response_bytes };
        state.limit = sample.next_limit(state.limit);
        state.last_progress = now;
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.permit.0.state.lock().in_flight -= 1;
    }
}

impl Measurement {
    fn next_limit(&self, limit: usize) -> usize {
        // Estimate the load at which the latency would equal the target. By Little's law, the
        // latency of a saturated cluster is proportional to its load. For example, if a command
        // took 3 s with 100 in flight, it would take 1.5 s with 50.
        let scaled_load = self.load as u128 * TARGET_LATENCY.as_micros();
        let for_latency = scaled_load / self.latency.as_micros().max(1);
        let for_latency = usize::try_from(for_latency).unwrap_or(MAX_LIMIT).max(MIN_LIMIT);
        let for_memory = (MAX_EXPECTED_BYTES / self.response_bytes.max(1)).max(1);
        // Raise the limit only while it is below the initial limit, or more than a quarter of it is
        // in use. A limit far above the actual load has never been tested, and would let a sudden
        // burst through (compare RFC 7661). An unused limit falls by just one per command, because
        // even a busy server's load dips briefly whenever a batch finishes.
        let is_needed = limit < INITIAL_LIMIT.max(4 * self.load);
        let for_demand = if is_needed { limit + 1 } else { INITIAL_LIMIT.max(limit - 1) };
        for_demand.min(for_latency).min(for_memory).min(MAX_LIMIT)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const QUICK: Duration = Duration::from_millis(5);

    /// Starts as many of the commands as the limit allows, and finishes them together. Returns
    /// their number.
    async fn run_batch(
        limit: &Arc<ConcurrencyLimit>,
        commands: usize,
        latency: Duration,
        response_bytes: usize,
    ) -> usize {
        let mut batch = Vec::new();
        while batch.len() < commands && limit.free_permits.available_permits() > 0 {
            batch.push(limit.acquire().await.start());
        }
        advance(latency).await;
        let count = batch.len();
        for command in batch {
            command.finish(response_bytes);
        }
        count
    }

    /// Asserts that the limit reaches its maximum within so many full batches.
    async fn saturate(limit: &Arc<ConcurrencyLimit>, latency: Duration, batches: usize) {
        for _ in 0..batches {
            run_batch(limit, 10_000, latency, 10).await;
        }
        assert_eq!(run_batch(limit, 10_000, latency, 10).await, MAX_LIMIT);
    }

    async fn saturated_limit() -> Arc<ConcurrencyLimit> {
        let limit = Arc::new(ConcurrencyLimit::new());
        saturate(&limit, QUICK, 6).await;
        limit
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_grows_under_load_and_returns_when_the_load_ends() {
        let limit = saturated_limit().await;
        for _ in 0..MAX_LIMIT {
            run_batch(&limit, 1, QUICK, 10).await;
        }
        assert_eq!(run_batch(&limit, 10_000, QUICK, 10).await, INITIAL_LIMIT);
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_returns_after_a_pause() {
        let limit = saturated_limit().await;
        advance(2 * TARGET_LATENCY).await;
        assert_eq!(run_batch(&limit, 10_000, QUICK, 10).await, INITIAL_LIMIT);
    }

    #[tokio::test(start_paused = true)]
    async fn large_responses_lower_the_limit_until_they_fit_into_the_budget() {
        let limit = saturated_limit().await;
        run_batch(&limit, 10_000, QUICK, MAX_EXPECTED_BYTES / 8).await;
        assert_eq!(run_batch(&limit, 10_000, QUICK, 2 * BUDGET_BYTES).await, 8);
        assert_eq!(run_batch(&limit, 10_000, QUICK, 10).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_cluster_that_is_slow_at_any_load_keeps_a_high_limit() {
        let limit = Arc::new(ConcurrencyLimit::new());
        saturate(&limit, Duration::from_secs(1), 10).await;
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_recovers_after_an_outage() {
        let limit = saturated_limit().await;
        run_batch(&limit, 10_000, Duration::from_secs(600), 10).await;
        assert_eq!(run_batch(&limit, 10_000, QUICK, 10).await, MIN_LIMIT);
        saturate(&limit, QUICK, 8).await;
    }

    #[tokio::test(start_paused = true)]
    async fn the_latency_of_a_saturated_cluster_settles_at_the_target() {
        let limit = saturated_limit().await;
        let time_per_command = Duration::from_millis(50);
        let mut in_flight = std::collections::VecDeque::new();
        for number in 0..1_000 {
            while limit.free_permits.available_permits() > 0 {
                in_flight.push_back(limit.acquire().await.start());
            }
            advance(time_per_command).await;
            let oldest = in_flight.pop_front().unwrap();
            // Only the commands that started before the cluster became slow may be late.
            if number > 2 * MAX_LIMIT {
                assert!(oldest.started.elapsed().abs_diff(TARGET_LATENCY) <= time_per_command);
            }
            oldest.finish(10);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_time_is_not_a_stall() {
        let limit = Arc::new(ConcurrencyLimit::new());
        advance(Duration::from_secs(60)).await;
        assert_eq!(limit.stall(), Duration::ZERO);
        let _command = limit.acquire().await.start();
        advance(QUICK).await;
        assert_eq!(limit.stall(), QUICK);
    }
}
