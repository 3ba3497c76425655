//! Lets concurrent requests share one slow call.

use std::sync::Arc;

use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::failure::Failure;

/// Runs at most one call at a time, so a flood of probes takes one thread, and asks the cluster one question.
#[derive(Debug, Default)]
pub(super) struct Coalesced<T>(Arc<Mutex<Option<Finished<T>>>>);

#[derive(Debug)]
struct Finished<T> {
    time: Instant,
    result: T,
}

impl<T: Clone + Send + 'static> Coalesced<T> {
    /// Returns the result of the call that is under way, or else that of `call`.
    pub(super) async fn get(
        &self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let arrival = Instant::now();
        let mut last = Arc::clone(&self.0).lock_owned().await;
        if let Some(finished) = last.as_ref().filter(|finished| finished.time > arrival) {
            return Ok(finished.result.clone());
        }
        // The thread owns the lock, since the client may disconnect before the call returns.
        let task = spawn_blocking(move || {
            let result = call();
            *last = Some(Finished { time: Instant::now(), result: result.clone() });
            result
        });
        task.await.map_err(|_| Failure::stopping())
    }
}
