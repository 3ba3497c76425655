//! Bounds the number and the memory of the requests that wait in this server.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::failure::{Code, Failure};
use crate::format::RequestBody;

/// How long a request waits for the cluster and for the user's code.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How much of `REQUEST_TIMEOUT` a request may spend in a queue. A request that waits longer is
/// refused. Otherwise an overloaded server would work only on requests whose clients are about to
/// give up.
pub(super) const MAX_QUEUE_TIME: Duration = Duration::from_secs(2);

/// The limits for commands, for plain queries, and for requests for ids. Each of the three kinds is
/// counted separately.
pub(super) const REQUEST_LIMITS: Limits = Limits { small_requests: 8_192, large_bytes: 32 << 20 };

/// The largest body of a small request.
const SMALL_BYTES: usize = 4 << 10;

/// Limits the requests that wait in the server. Small requests are limited by their number, and
/// large requests by their total size. With a single limit, a few large requests could use it up
/// and keep out all other requests.
#[derive(Debug)]
pub(super) struct RequestLimiter {
    small_requests: Arc<Semaphore>,
    large_bytes: Arc<Semaphore>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// How many small requests may wait.
    pub small_requests: usize,
    /// How many bytes the bodies of all waiting large requests may have in total.
    pub large_bytes: usize,
}

/// The body of an admitted request. It counts towards the limits of its `RequestLimiter` until it
/// is dropped.
#[derive(Debug)]
pub(super) struct Admitted {
    pub body: RequestBody,
    _permit: OwnedSemaphorePermit,
}

impl RequestLimiter {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            small_requests: Arc::new(Semaphore::new(limits.small_requests)),
            large_bytes: Arc::new(Semaphore::new(limits.large_bytes)),
        }
    }

    pub(super) fn admit(&self, body: RequestBody) -> Result<Admitted, Failure> {
        let permit = self.reserve(body.bytes.len())?;
        Ok(Admitted { body, _permit: permit })
    }

    /// Counts a request towards the limits until the result is dropped.
    pub(super) fn reserve(&self, body_bytes: usize) -> Result<OwnedSemaphorePermit, Failure> {
        let permit = if body_bytes <= SMALL_BYTES {
            Arc::clone(&self.small_requests).try_acquire_owned()
        } else {
            let bytes = u32::try_from(body_bytes).unwrap_or(u32::MAX);
            Arc::clone(&self.large_bytes).try_acquire_many_owned(bytes)
        };
        permit.map_err(|_| Failure::new(Code::Busy, "too many requests wait; try another server"))
    }
}
