//! Evaluates queries on a thread pool, because they run the user's code, which may block.

use std::sync::Arc;

use tokio::time::{Instant, timeout};

use super::request_limiter::{Admitted, MAX_QUEUE_TIME, REQUEST_TIMEOUT};
use super::response_budget::{Content, ResponseBudget};
use crate::backend::{Backend, Evaluation};
use crate::caller::Caller;
use crate::digest::Digest;
use crate::failure::{Code, Failure};
use crate::pool::Pool;

/// The parts that plain queries and watches both need.
pub(super) struct Queries {
    pub backend: Arc<dyn Backend>,
    pub pool: Pool,
    pub responses: ResponseBudget,
}

/// An answer that is ready to be sent.
#[derive(Clone, Debug)]
pub(super) struct EncodedAnswer {
    pub digest: Digest,
    pub content: Content,
}

impl Queries {
    /// Returns the linearizable answer.
    pub(super) async fn answer(
        self: &Arc<Self>,
        caller: Caller,
        query: Admitted,
    ) -> Result<EncodedAnswer, Failure> {
        let queries = Arc::clone(self);
        let answer = async {
            self.catch_up().await?;
            let queued = Instant::now();
            self.pool.spawn(async move { queries.evaluate(&caller, &query, queued) }).await
        };
        timeout(REQUEST_TIMEOUT, answer).await.map_err(|_| Failure::timed_out())?
    }

    /// Checks that the caller may ask this query. A watch needs this separate step, because all
    /// watchers of a query share one evaluation, which does not check permissions.
    pub(super) async fn authorize(
        &self,
        caller: Caller,
        query: Arc<Admitted>,
    ) -> Result<(), Failure> {
        let backend = Arc::clone(&self.backend);
        let check = self.pool.spawn(async move { backend.authorize(&caller, &query.body) });
        timeout(MAX_QUEUE_TIME, check).await.map_err(|_| Failure::overloaded())?
    }

    /// Waits until this server has applied every command that any server answered before this call.
    /// A read of the local state is linearizable afterwards.
    pub(super) async fn catch_up(&self) -> Result<(), Failure> {
        self.backend.barrier().await.map_err(|_| {
            Failure::new(Code::Unavailable, "this server has stopped or diverged; try another one")
        })
    }

    pub(super) fn store(&self, evaluation: Evaluation) -> Result<EncodedAnswer, Failure> {
        let content = self.responses.try_store(evaluation.bytes)?;
        Ok(EncodedAnswer { digest: evaluation.digest, content })
    }

    fn evaluate(
        &self,
        caller: &Caller,
        query: &Admitted,
        queued: Instant,
    ) -> Result<EncodedAnswer, Failure> {
        if queued.elapsed() > MAX_QUEUE_TIME {
            return Err(Failure::overloaded());
        }
        let evaluation = self.backend.answer(caller, &query.body)?;
        self.store(evaluation)
    }
}
