//! Follows the answer to one query with long polls.
//!
//! A watch never goes backwards, because its requests are linearizable and follow each other. The late response to an
//! abandoned attempt is never read.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backoff::Backoff;
use crate::caller::Caller;
use crate::encoding::{decode, encode};
use crate::error::Error;
use crate::transport::{Reply, Success, Transport};

/// The longest pause between two queries while long polls fail, such as on a server with too many watchers.
const MAX_PAUSE: Duration = Duration::from_secs(5);

pub(crate) enum Watcher {
    Running(Running),
    /// The query cannot be encoded. The first item reports this.
    Invalid(Error),
    Ended,
}

pub(crate) struct Running {
    body: Vec<u8>,
    /// The digest of the last item, if that was an answer.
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
        // Any other error would recur at once, and a loop over the watch would spin.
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
        // An error clears the digest, so the next item is the current answer. That tells the caller
        // that the service is back.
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
                // A long poll cannot tell a quiet server from a frozen one. A plain query finds a
                // working server within the timeout, or reports why no server works.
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
