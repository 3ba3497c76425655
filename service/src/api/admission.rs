//! Bounds the number and the memory of the requests that wait in this server.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::failure::{Code, Failure};
use crate::format::Payload;

/// How long a request waits for the cluster and for the user's code.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A request takes one place, and one more for each this many bytes of its body.
const PLACE_BYTES: usize = 4 << 10;

#[derive(Debug)]
pub(super) struct Admission(Arc<Semaphore>);

/// The places of a request. They are free again when this is dropped.
pub(super) type Places = OwnedSemaphorePermit;

/// A body that counts towards a limit, for as long as a task or a queue has it.
#[derive(Debug)]
pub(super) struct Admitted {
    pub payload: Payload,
    _places: Places,
}

impl Admission {
    pub(super) fn new(places: usize) -> Self {
        Self(Arc::new(Semaphore::new(places)))
    }

    pub(super) fn admit(&self, payload: Payload) -> Result<Admitted, Failure> {
        let places = self.reserve(payload.bytes.len())?;
        Ok(Admitted { payload, _places: places })
    }

    pub(super) fn reserve(&self, body_bytes: usize) -> Result<Places, Failure> {
        let count = u32::try_from(1 + body_bytes / PLACE_BYTES).unwrap_or(u32::MAX);
        let places = Arc::clone(&self.0).try_acquire_many_owned(count);
        places.map_err(|_| Failure::new(Code::Busy, "too many requests wait; try another server"))
    }
}
