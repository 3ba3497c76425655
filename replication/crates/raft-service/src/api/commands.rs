//! Queues commands, proposes them, and waits for their responses.
//!
//! Under load, a command waits in a queue before it is proposed. Up to that point the server can
//! refuse the command without harm, because the command has had no effect. Once a command is
//! proposed, the server accepts its response even if the memory budget for responses is exhausted,
//! because there may be no other copy of that response.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_replica::RequestId;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::concurrency::{ConcurrencyLimit, InFlight};
use super::request_limiter::{
    Admitted, MAX_QUEUE_TIME, REQUEST_LIMITS, REQUEST_TIMEOUT, RequestLimiter,
};
use super::response_budget::{Content, ResponseBudget};
use crate::backend::{Backend, Committed};
use crate::caller::Caller;
use crate::failure::{Applied, Failure};
use crate::format::RequestBody;
use crate::pool::Pool;

/// If commands are in flight and none of them finishes for this long, the server counts as stalled
/// rather than slow. For example, its disk or the user's `apply` may hang.
const MAX_STALL: Duration = REQUEST_TIMEOUT.saturating_sub(MAX_QUEUE_TIME);

/// How long a request waits for its response while other commands keep finishing. This limit is
/// needed because a single command can hang on its own, in the user's code that decodes or checks
/// it.
const MAX_RESPONSE_TIME: Duration = Duration::from_secs(35);

/// The shorter limit on the time in the queue, which applies if another command has recently timed
/// out there.
///
/// A long queue helps to absorb a burst. Under lasting overload, however, the queue never drains,
/// and without this limit every command would wait in it for the full [`MAX_QUEUE_TIME`].
const OVERLOAD_QUEUE_TIME: Duration = Duration::from_millis(500);

/// Executes commands. Commands have their own limits and threads, separate from those of queries,
/// so that a flood of queries cannot starve them.
pub(super) struct Commands {
    backend: Arc<dyn Backend>,
    pool: Pool,
    limiter: RequestLimiter,
    /// The last time at which a command was refused because it had waited too long in the queue.
    last_refusal: Mutex<Option<Instant>>,
    concurrency: Arc<ConcurrencyLimit>,
    responses: Arc<ResponseBudget>,
}

impl Commands {
    pub(super) fn new(backend: Arc<dyn Backend>, pool: Pool, responses: ResponseBudget) -> Self {
        Self {
            backend,
            pool,
            limiter: RequestLimiter::new(REQUEST_LIMITS),
            last_refusal: Mutex::new(None),
            concurrency: Arc::new(ConcurrencyLimit::new()),
            responses: Arc::new(responses),
        }
    }

    /// Proposes a command, and returns its response.
    pub(super) async fn execute(
        &self,
        caller: Caller,
        id: Option<RequestId>,
        command: RequestBody,
    ) -> Result<Committed<Content>, Failure> {
        let arrival = Instant::now();
        let command = self.limiter.admit(command)?;
        let Ok(in_flight) = timeout_at(arrival + self.max_wait(), self.wait_for_capacity()).await
        else {
            *self.last_refusal.lock() = Some(Instant::now());
            return Err(self.refusal());
        };
        // Run the task to completion even if the client disconnects. The cluster keeps working on
        // the command in that case, so the command must keep counting against the limits.
        let execution =
            self.pool.spawn_to_completion(self.execution(caller, id, command, in_flight));
        tokio::select! {
            biased;
            result = execution => result,
            () = self.give_up(arrival) => Err(Failure::timed_out().applied(Applied::Unknown)),
        }
    }

    /// Completes when the request should stop waiting for the response to its command.
    ///
    /// This waits for `REQUEST_TIMEOUT`, and then keeps waiting as long as other commands finish,
    /// up to about `MAX_RESPONSE_TIME`. While the server makes progress, this command will probably
    /// finish too. A timeout would only discard its response, and the client's retry would add to
    /// the load.
    async fn give_up(&self, arrival: Instant) {
        sleep_until(arrival + REQUEST_TIMEOUT).await;
        while self.concurrency.stall() < MAX_STALL && arrival.elapsed() < MAX_RESPONSE_TIME {
            sleep(MAX_STALL.saturating_sub(self.concurrency.stall())).await;
        }
    }

    fn max_wait(&self) -> Duration {
        match *self.last_refusal.lock() {
            Some(refused) if refused.elapsed() < MAX_QUEUE_TIME => OVERLOAD_QUEUE_TIME,
            _ => MAX_QUEUE_TIME,
        }
    }

    async fn wait_for_capacity(&self) -> InFlight {
        let permit = self.concurrency.acquire().await;
        self.responses.wait_for_space().await;
        permit.start()
    }

    /// Returns the error for a command that timed out in the queue. If this server is stalled, the
    /// error tells the client to try another server. If it is only overloaded, the error tells the
    /// client to retry after a pause.
    fn refusal(&self) -> Failure {
        if self.concurrency.stall() >= MAX_STALL {
            return Failure::timed_out();
        }
        Failure::overloaded()
    }

    /// Returns a future that proposes the command and waits for its response. The future runs the
    /// user's code, so it must be spawned on the pool.
    fn execution(
        &self,
        caller: Caller,
        id: Option<RequestId>,
        command: Admitted,
        in_flight: InFlight,
    ) -> impl Future<Output = Result<Committed<Content>, Failure>> + Send + use<> {
        let backend = Arc::clone(&self.backend);
        let responses = Arc::clone(&self.responses);
        async move {
            let submitted = backend.submit(&caller, id, &command.body)?;
            // While the command is pending, the replica holds the waker of this task, which keeps
            // the task alive. Drop the task's reference to the replica, because the two would
            // otherwise form a reference cycle.
            drop(backend);
            let Committed { response, index } = submitted.await?;
            let response_bytes = response.len();
            // Charge the response to the budget first. `finish` lets the next command start, and
            // that command must see how much of the budget is really left.
            let response = responses.store(response);
            in_flight.finish(response_bytes);
            drop(command);
            Ok(Committed { response, index })
        }
    }
}

#[cfg(test)]
mod tests;
