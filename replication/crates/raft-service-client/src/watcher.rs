//! Follows the answer to one query with long polls.
//!
//! A watch never yields an older state after a newer one. This is because each request is
//! linearizable, and is sent only after the previous request has ended. If an attempt times out and
//! its response arrives late, that response is never read.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backoff::Backoff;
use crate::caller::Caller;
use crate::encoding::{decode, encode};
use crate::error::Error;
use crate::transport::{Reply, Success, Transport};

/// While long polls fail, for example because the server has too many watchers, the watch falls
/// back to plain queries. This is the longest pause between two of those queries.
const MAX_PAUSE: Duration = Duration::from_secs(5);

pub(crate) enum Watcher {
    Running(Running),
    /// The query cannot be encoded. The watch yields this error as its only item.
    Invalid(Error),
    Ended,
}

pub(crate) struct Running {
    body: Vec<u8>,
    /// The digest of the last answer that the watch yielded. It is `None` at the start and after a
    /// timeout.
    digest: Option<String>,
    backoff: Backoff,
}

impl Watcher {
    pub(crate) fn new(query: &(impl Serialize + DeserializeOwned)) -> Self {
        match encode(query) {
            Ok(body) => {
                Self::Running(Running { body, digest: None, backoff: Backoff::up_to(MAX_PAUSE) })
            }
            Err(error) => Self::Invalid(error),
        }
    }

    pub(crate) fn next<A: DeserializeOwned>(
        &mut self,
        caller: &Caller<impl Transport>,
    ) -> Option<Result<A, Error>> {
        let mut running = match std::mem::replace(self, Self::Ended) {
            Self::Running(running) => running,
            Self::Invalid(error) => return Some(Err(error)),
            Self::Ended => return None,
        };
        let item = running.next_answer(caller);
        // Keep watching only after an answer or a timeout. Any other error ends the watch, because
        // the error would recur at once, and the application's loop over the watch would spin.
        if matches!(item, Ok(_) | Err(Error::TimedOut { .. })) {
            *self = Self::Running(running);
        }
        Some(item)
    }
}

impl Running {
    fn next_answer<A: DeserializeOwned>(
        &mut self,
        caller: &Caller<impl Transport>,
    ) -> Result<A, Error> {
        // Take the digest out, so that it stays `None` if this call fails. The next call then sends
        // a plain query and yields the current answer even if it is unchanged, which shows the
        // application that the service is available again.
        let success = match self.digest.take() {
            Some(digest) => self.await_change(caller, &digest)?,
            None => caller.query(&self.body)?,
        };
        let Some(digest) = success.digest else {
            return Err(Error::Decode("the response has no valid header ETag".into()));
        };
        self.digest = Some(digest);
        decode(&success.body)
    }

    fn await_change(
        &mut self,
        caller: &Caller<impl Transport>,
        digest: &str,
    ) -> Result<Success, Error> {
        loop {
            let success = if let Reply::Success(success) = caller.long_poll(&self.body, digest) {
                self.backoff.reset();
                success
            } else {
                // The long poll failed, so fall back to a plain query. Another long poll would be a
                // poor way to find a working server, because a server with no change to report is
                // as silent as a frozen one. A plain query either finds a working server within the
                // timeout, or reports why none works.
                caller.sleep(self.backoff.next_pause());
                caller.query(&self.body)?
            };
            let is_unchanged = success.body.is_empty() || success.digest.as_deref() == Some(digest);
            if !is_unchanged {
                return Ok(success);
            }
        }
    }
}
