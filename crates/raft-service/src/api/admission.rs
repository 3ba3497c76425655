//! Bounds the number and the memory of the requests that wait in this server.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::failure::{Code, Failure};
use crate::format::Payload;

/// How long a request waits for the cluster and for the user's code.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How much of that time a request may spend in a queue. It is refused after that, since an overloaded server
/// would otherwise work only on requests whose clients are about to give up.
pub(super) const MAX_QUEUE_TIME: Duration = Duration::from_secs(2);

/// The limits for commands, and separately for plain queries.
pub(super) const REQUEST_LIMITS: Limits = Limits { small_requests: 8_192, large_bytes: 32 << 20 };

/// The largest body of a small request.
const SMALL_BYTES: usize = 4 << 10;

/// Small and large requests count against separate limits. Otherwise a few large ones could keep out all others.
#[derive(Debug)]
pub(super) struct RequestLimiter {
    small_requests: Arc<Semaphore>,
    large_bytes: Arc<Semaphore>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// How many small requests may wait.
    pub small_requests: usize,
    /// The limit in bytes for the bodies of all other requests.
    pub large_bytes: usize,
}

/// A body that counts towards a limit, for as long as a task or a queue holds it.
#[derive(Debug)]
pub(super) struct Admitted {
    pub payload: Payload,
    _permit: OwnedSemaphorePermit,
}

impl RequestLimiter {
    pub(super) fn new(limits: Limits) -> Self {
        Self {
            small_requests: Arc::new(Semaphore::new(limits.small_requests)),
            large_bytes: Arc::new(Semaphore::new(limits.large_bytes)),
        }
    }

    pub(super) fn admit(&self, payload: Payload) -> Result<Admitted, Failure> {
        let permit = self.reserve(payload.bytes.len())?;
        Ok(Admitted { payload, _permit: permit })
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
