//! Turns a call into attempts. All input and output goes through a [`Transport`].

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::backoff::Backoff;
use crate::clock::ClockReading;
use crate::encoding::{decode, encode};
use crate::error::{Error, Failure};
use crate::id::RequestId;
use crate::proposal::{Proposal, ProposeError};
use crate::routing::Routing;
use crate::transport::{Reply, Request, Success, Transport};

/// The time for the first attempt. It doubles whenever it runs out, so a slow request succeeds in the end.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(16);

/// The longest pause after all servers have failed. It adds to the time of a failover.
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// For how long a server holds a long poll.
const LONG_POLL_WAIT: Duration = Duration::from_secs(10);

/// After the wait, a server may need 5 s to confirm that its copy is current.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(16);

/// The state that the clones of a client share. No lock is held during an attempt.
pub(crate) struct Caller<T> {
    transport: T,
    /// Not empty. No url ends with a slash.
    urls: Vec<String>,
    timeout: Duration,
    routing: Mutex<Routing>,
    clock: Mutex<Option<ClockReading>>,
}

/// The monotonic time at which a call gives up.
#[derive(Clone, Copy)]
struct Deadline(Duration);

impl<T: Transport> Caller<T> {
    pub(crate) fn new(transport: T, urls: Vec<String>, timeout: Duration) -> Self {
        let routing = Mutex::new(Routing::new(urls.len()));
        Self { transport, urls, timeout, routing, clock: Mutex::new(None) }
    }

    pub(crate) fn urls(&self) -> &[String] {
        &self.urls
    }

    pub(crate) fn sleep(&self, duration: Duration) {
        self.transport.sleep(duration);
    }

    pub(crate) fn propose<R: DeserializeOwned>(
        &self,
        command: &impl Serialize,
    ) -> Result<R, ProposeError> {
        let deadline = self.deadline();
        let id = self.new_id_by(deadline).map_err(ProposeError::NotApplied)?;
        let mut proposal = Proposal::fresh(id);
        self.send_command(&mut proposal, command, deadline).map_err(|error| proposal.fail(error))
    }

    pub(crate) fn propose_once<R: DeserializeOwned>(
        &self,
        id: RequestId,
        command: &impl Serialize,
    ) -> Result<R, ProposeError> {
        let deadline = self.deadline();
        let mut proposal = Proposal::resumed(id);
        self.send_command(&mut proposal, command, deadline).map_err(|error| proposal.fail(error))
    }

    pub(crate) fn new_id(&self) -> Result<RequestId, Error> {
        self.new_id_by(self.deadline())
    }

    pub(crate) fn query(&self, body: &[u8]) -> Result<Success, Error> {
        self.retry(&Request::Query { body }, self.deadline(), |_| {})
    }

    /// Waits at one server until the answer has another digest, or the wait ends. Makes only one attempt.
    pub(crate) fn long_poll(&self, body: &[u8], unless: &str) -> Reply {
        let request = Request::LongPoll { body, unless, wait: LONG_POLL_WAIT };
        let server = self.routing.lock().preferred();
        self.attempt(server, &request, LONG_POLL_TIMEOUT)
    }

    fn send_command<R: DeserializeOwned>(
        &self,
        proposal: &mut Proposal,
        command: &impl Serialize,
        deadline: Deadline,
    ) -> Result<R, Error> {
        let body = encode(command)?;
        let request = Request::Command { id: proposal.id(), body: &body };
        let success = self.retry(&request, deadline, |reply| proposal.record(reply))?;
        decode(&success.body)
    }

    fn new_id_by(&self, deadline: Deadline) -> Result<RequestId, Error> {
        let reading = *self.clock.lock();
        let estimate = reading.and_then(|reading| reading.estimate(self.transport.now()));
        if let Some(cluster_time) = estimate {
            return Ok(RequestId::at(cluster_time));
        }
        let success = self.retry(&Request::NewId, deadline, |_| {})?;
        let received = self.transport.now();
        let id: RequestId =
            serde_json::from_slice(&success.body).map_err(|error| Error::Decode(error.into()))?;
        *self.clock.lock() = Some(ClockReading { cluster_time: id.time(), received });
        Ok(id)
    }

    /// Tries the servers in turn, until there is a result or the deadline has passed. `observe` sees every reply.
    fn retry(
        &self,
        request: &Request<'_>,
        deadline: Deadline,
        mut observe: impl FnMut(&Reply),
    ) -> Result<Success, Error> {
        let first_server = self.routing.lock().preferred();
        let mut server = first_server;
        let mut attempt_timeout = FIRST_ATTEMPT_TIMEOUT;
        let mut backoff = Backoff::up_to(MAX_PAUSE);
        let mut failures = BTreeMap::new();

        while let Some(time_left) = self.time_until(deadline) {
            let started = self.now();
            let reply = self.attempt(server, request, attempt_timeout.min(time_left));
            observe(&reply);
            let reason = match reply {
                Reply::Success(success) => return Ok(success),
                Reply::Problem(problem) if problem.is_transient() => problem.to_string(),
                Reply::Problem(problem) => return Err(Error::Service(problem)),
                Reply::NotSent(reason) | Reply::Lost(reason) => reason,
            };
            let failure = Failure { url: self.urls[server].clone(), reason };
            let Some(time_left) = self.time_until(deadline) else {
                // The deadline has cut this attempt short, so an earlier one explains more.
                failures.entry(server).or_insert(failure);
                break;
            };
            failures.insert(server, failure);

            // The timers of the operating system can fire a little early.
            if self.now() - started > attempt_timeout / 2 {
                attempt_timeout = MAX_ATTEMPT_TIMEOUT.min(attempt_timeout * 2);
            }
            server = (server + 1) % self.urls.len();
            if server == first_server {
                self.sleep(backoff.next_pause().min(time_left));
            }
        }
        Err(Error::TimedOut { failures: failures.into_values().collect() })
    }

    /// Sends a request to one server, and learns from the reply for later calls.
    fn attempt(&self, server: usize, request: &Request<'_>, timeout: Duration) -> Reply {
        let reply = self.transport.send(&self.urls[server], request, timeout);
        let now = self.now();
        match &reply {
            Reply::Success(success) => {
                let leader = success.leader.as_deref().and_then(|url| self.server_at(url));
                self.routing.lock().handle_success(server, leader, now);
            }
            Reply::Problem(problem) if problem.rejects_time_of_id() => *self.clock.lock() = None,
            Reply::Problem(problem) if !problem.is_transient() => {}
            Reply::Problem(_) | Reply::NotSent(_) | Reply::Lost(_) => {
                self.routing.lock().handle_failure(server, now);
            }
        }
        reply
    }

    /// Finds a url among those of the client. It never uses another one, since each request contains the token.
    fn server_at(&self, url: &str) -> Option<usize> {
        let url = url.trim_end_matches('/');
        self.urls.iter().position(|known| known == url)
    }

    fn deadline(&self) -> Deadline {
        Deadline(self.now().saturating_add(self.timeout))
    }

    fn time_until(&self, deadline: Deadline) -> Option<Duration> {
        let time_left = deadline.0.saturating_sub(self.now());
        if time_left.is_zero() { None } else { Some(time_left) }
    }

    fn now(&self) -> Duration {
        self.transport.now().monotonic
    }
}
