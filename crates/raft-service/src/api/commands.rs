//! Admits commands, and sees each admitted one through to its response.
//!
//! A command waits in a queue before it is proposed, because that is the last moment at which a refusal is harmless.
//! Once it is proposed, the server keeps its response, which may be the only copy.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft_replica::RequestId;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::admission::{Admitted, MAX_QUEUE_TIME, REQUEST_LIMITS, REQUEST_TIMEOUT, RequestLimiter};
use super::concurrency::{ConcurrencyLimit, InFlight};
use super::response_budget::{Content, ResponseBudget};
use crate::backend::{Backend, Committed};
use crate::caller::Caller;
use crate::failure::{Applied, Failure};
use crate::format::Payload;
use crate::pool::Pool;

/// A server that finishes none of its commands for this long is not merely slow. Its disk or its `apply` may hang.
const MAX_STALL: Duration = REQUEST_TIMEOUT.saturating_sub(MAX_QUEUE_TIME);

/// How long a command waits even though other commands finish. Its own decoding or its `check` may hang.
const MAX_RESPONSE_TIME: Duration = Duration::from_secs(35);

/// How long a command waits in the queue while others are being refused. A queue absorbs a burst, but under lasting
/// overload it never drains, and every command would spend [`MAX_QUEUE_TIME`] of its client's patience in it.
const OVERLOAD_QUEUE_TIME: Duration = Duration::from_millis(500);

/// Commands share no limit and no thread with queries, so that readers cannot keep out writers.
pub(super) struct Commands {
    backend: Arc<dyn Backend>,
    pool: Pool,
    admission: RequestLimiter,
    /// When a command was last refused because it waited too long.
    last_refusal: Mutex<Option<Instant>>,
    concurrency: Arc<ConcurrencyLimit>,
    responses: Arc<ResponseBudget>,
}

impl Commands {
    pub(super) fn new(backend: Arc<dyn Backend>, pool: Pool, responses: ResponseBudget) -> Self {
        Self {
            backend,
            pool,
            admission: RequestLimiter::new(REQUEST_LIMITS),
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
        command: Payload,
    ) -> Result<Committed<Content>, Failure> {
        let arrival = Instant::now();
        let command = self.admission.admit(command)?;
        let Ok(in_flight) = timeout_at(arrival + self.max_wait(), self.wait_for_capacity()).await
        else {
            *self.last_refusal.lock() = Some(Instant::now());
            return Err(self.refusal());
        };
        // The cluster keeps working on a command whose client gave up, so it must keep counting.
        let execution =
            self.pool.spawn_to_completion(self.execution(caller, id, command, in_flight));
        tokio::select! {
            biased;
            result = execution => result,
            () = self.give_up(arrival) => Err(Failure::timed_out().applied(Applied::Unknown)),
        }
    }

    /// Waits until a response to a proposed command becomes unlikely. As long as earlier commands finish, it will
    /// finish too. Giving up then would discard its response, and the retry would add to the load.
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

    /// Explains why a command never left the queue. The clients of a stalled server should move to another one.
    fn refusal(&self) -> Failure {
        if self.concurrency.stall() >= MAX_STALL {
            return Failure::timed_out();
        }
        Failure::overloaded()
    }

    /// Returns the future that runs the user's code.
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
            let submitted = backend.submit(&caller, id, &command.payload)?;
            // The replica owns this task while the command waits, so the task must not own the replica.
            drop(backend);
            let Committed { response, index } = submitted.await?;
            let response_bytes = response.len();
            // The response must count before the next command starts.
            let response = responses.store(response);
            in_flight.finish(response_bytes);
            drop(command);
            Ok(Committed { response, index })
        }
    }
}

#[cfg(test)]
mod tests;
