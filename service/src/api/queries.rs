//! Evaluates queries on the threads for the user's code.

use std::sync::Arc;

use tokio::time::timeout;

use super::admission::{Admitted, REQUEST_TIMEOUT};
use super::outbox::{Content, Outbox};
use super::pool::Pool;
use crate::backend::{Backend, Evaluation};
use crate::digest::Digest;
use crate::failure::{Code, Failure};

/// The parts that plain queries and watches both need.
pub(super) struct Queries {
    pub backend: Arc<dyn Backend>,
    pub pool: Pool,
    pub outbox: Arc<Outbox>,
}

/// An answer that is ready to be sent.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub digest: Digest,
    pub content: Content,
}

impl Queries {
    /// Returns the linearizable answer.
    pub(super) async fn answer(self: &Arc<Self>, query: Admitted) -> Result<Answer, Failure> {
        let queries = Arc::clone(self);
        let answer = async {
            self.catch_up().await?;
            self.pool.spawn(async move { queries.evaluate(&query) }).await
        };
        timeout(REQUEST_TIMEOUT, answer).await.map_err(|_| Failure::timed_out())?
    }

    /// Waits until this server's copy has every command that was answered before this call.
    pub(super) async fn catch_up(&self) -> Result<(), Failure> {
        self.backend.barrier().await.map_err(|_| {
            Failure::new(Code::Unavailable, "this server has stopped or diverged; try another one")
        })
    }

    pub(super) fn store(&self, evaluation: Evaluation) -> Result<Answer, Failure> {
        let content = self.outbox.store(evaluation.bytes)?;
        Ok(Answer { digest: evaluation.digest, content })
    }

    fn evaluate(&self, query: &Admitted) -> Result<Answer, Failure> {
        let evaluation = self.backend.evaluate(&query.payload)?;
        self.store(evaluation)
    }
}
