//! Carries out a call, such as a command or a query, by sending it to one server after another
//! until it succeeds, fails for good, or times out. Each of these HTTP requests is called an
//! attempt. All input and output goes through a [`Transport`].

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::RequestId;
use crate::addresses::{AddressCache, Endpoint};
use crate::backoff::Backoff;
use crate::clock::ClockReading;
use crate::encoding::{decode, encode};
use crate::error::{Error, Failure};
use crate::proposal::{Proposal, ProposeError};
use crate::routing::Routing;
use crate::timeouts::{self, CallTimer, ResponseTimes};
use crate::transport::{Attempt, Reply, Request, Success, Timeouts, Timing, Transport};
use crate::url::Url;

/// The longest pause before a call tries again after all servers have failed. It is short, because
/// the pause can delay the client's recovery from a failover by this much.
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// For how long a server holds a long poll.
const LONG_POLL_WAIT: Duration = Duration::from_secs(10);

/// The state that the clones of a client share. No lock is held during an attempt.
pub(crate) struct Caller<T> {
    transport: T,
    /// The urls of the servers. There is at least one.
    urls: Vec<Url>,
    timeout: Duration,
    addresses: AddressCache,
    routing: Mutex<Routing>,
    response_times: Mutex<ResponseTimes>,
    clock: Mutex<Option<ClockReading>>,
}

/// The monotonic time at which a call gives up.
#[derive(Clone, Copy)]
struct Deadline(Duration);

impl<T: Transport> Caller<T> {
    pub(crate) fn new(transport: T, urls: Vec<Url>, timeout: Duration) -> Self {
        Self {
            transport,
            addresses: AddressCache::new(&urls),
            urls,
            timeout,
            routing: Mutex::default(),
            response_times: Mutex::default(),
            clock: Mutex::new(None),
        }
    }

    pub(crate) fn urls(&self) -> Vec<&str> {
        self.urls.iter().map(Url::as_str).collect()
    }

    pub(crate) fn sleep(&self, duration: Duration) {
        self.transport.sleep(duration);
    }

    pub(crate) fn propose<R: DeserializeOwned>(
        &self,
        command: &(impl Serialize + DeserializeOwned),
    ) -> Result<R, ProposeError> {
        let deadline = self.deadline();
        let id = self.new_id_by(deadline).map_err(ProposeError::NotApplied)?;
        let mut proposal = Proposal::fresh(id);
        self.send_command(&mut proposal, command, deadline).map_err(|error| proposal.fail(error))
    }

    pub(crate) fn propose_once<R: DeserializeOwned>(
        &self,
        id: RequestId,
        command: &(impl Serialize + DeserializeOwned),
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

    /// Sends a long poll, which the server holds until the digest of the answer differs from
    /// `unless`, or until `LONG_POLL_WAIT` has passed. This makes a single attempt at one server,
    /// and does not retry.
    pub(crate) fn long_poll(&self, body: &[u8], unless: &str) -> Reply {
        let request = Request::LongPoll { body, unless, wait: LONG_POLL_WAIT };
        let timeouts = timeouts::for_long_poll(&request, LONG_POLL_WAIT, self.timeout);
        let endpoints = self.addresses.endpoints(&self.transport);
        let Some(endpoint) = self.routing.lock().choose(&endpoints, &[]) else {
            return Reply::NotSent("no address is known".to_owned());
        };
        self.attempt(endpoint, &endpoints, &request, timeouts).reply
    }

    fn send_command<R: DeserializeOwned>(
        &self,
        proposal: &mut Proposal,
        command: &(impl Serialize + DeserializeOwned),
        deadline: Deadline,
    ) -> Result<R, Error> {
        let body = encode(command)?;
        let request = Request::Command { id: proposal.id(), body: &body };
        let success = self.retry(&request, deadline, |reply| proposal.record(reply))?;
        decode(&success.body)
    }

    fn new_id_by(&self, deadline: Deadline) -> Result<RequestId, Error> {
        if let Some(id) = self.id_from_clock() {
            return Ok(id);
        }
        let success = self.retry(&Request::NewId, deadline, |_| {})?;
        let received = self.transport.now();
        let id: RequestId =
            serde_json::from_slice(&success.body).map_err(|error| Error::Decode(error.into()))?;
        *self.clock.lock() = Some(ClockReading { cluster_time: id.time(), received });
        Ok(id)
    }

    fn id_from_clock(&self) -> Option<RequestId> {
        let reading = (*self.clock.lock())?;
        reading.estimate(self.transport.now()).map(|time| RequestId::at(UNIX_EPOCH + time))
    }

    /// Sends the request until it succeeds, fails permanently, or the deadline passes. Each round
    /// tries every endpoint once, and a short pause separates the rounds. `observe` is called with
    /// the reply of every attempt.
    fn retry(
        &self,
        request: &Request<'_>,
        deadline: Deadline,
        mut observe: impl FnMut(&Reply),
    ) -> Result<Success, Error> {
        let mut timer = CallTimer::new(request);
        let mut backoff = Backoff::up_to(MAX_PAUSE);
        let mut tried = Vec::new();
        let mut untrusted = Vec::new();
        let mut reasons = BTreeMap::new();

        while let Some(time_left) = self.time_until(deadline) {
            let endpoints = self.addresses.endpoints(&self.transport);
            let Some(endpoint) = self.routing.lock().choose(&endpoints, &tried) else {
                if untrusted == tried && self.covers_all_urls(&tried) {
                    return Err(Error::Untrusted { failures: self.failures(reasons) });
                }
                self.addresses.handle_outage(&self.transport);
                // Pause before the next round. The pause ends early if a DNS lookup finishes,
                // because the lookup may have found the address of a working server.
                self.transport.await_lookup(backoff.next_pause().min(time_left));
                timer.finish_round();
                tried.clear();
                untrusted.clear();
                continue;
            };
            tried.push(endpoint);

            let timeouts = timer.timeouts(&mut self.response_times.lock(), self.now(), time_left);
            let attempt = self.attempt(endpoint, &endpoints, request, timeouts);
            timer.record(&mut self.response_times.lock(), self.now(), timeouts, &attempt);
            observe(&attempt.reply);
            let reason = match attempt.reply {
                Reply::Success(success) => return Ok(success),
                Reply::Problem(problem) if problem.is_transient() => problem.to_string(),
                Reply::Problem(problem) => return Err(Error::Service(problem)),
                Reply::NotSent(reason) | Reply::Lost(reason) => reason,
                Reply::Untrusted(reason) => {
                    untrusted.push(endpoint);
                    reason
                }
            };
            // If the call's deadline cut this attempt short, keep the reason for which an earlier
            // attempt at this endpoint failed. That reason tells the user more than a timeout does.
            if self.time_until(deadline).is_some() || !reasons.contains_key(&endpoint) {
                reasons.insert(endpoint, reason);
            }
        }
        Err(Error::TimedOut { failures: self.failures(reasons) })
    }

    /// Returns whether `endpoints` contains an address for every url. This is false while a host
    /// name is still unresolved, and a call must not conclude that all servers are untrusted before
    /// it has tried that host.
    fn covers_all_urls(&self, endpoints: &[Endpoint]) -> bool {
        (0..self.urls.len()).all(|url| endpoints.iter().any(|endpoint| endpoint.url == url))
    }

    /// Sends a request to one of the endpoints, and learns from the reply where to send the next
    /// one.
    fn attempt(
        &self,
        endpoint: Endpoint,
        endpoints: &[Endpoint],
        request: &Request<'_>,
        timeouts: Timeouts,
    ) -> Attempt {
        let url = &self.urls[endpoint.url];
        let started = self.now();
        let attempt = self.transport.send(url, endpoint.address, request, timeouts);
        let now = self.now();
        match &attempt.reply {
            Reply::Success(success) => {
                if let (Some(time), Timing::Responded(delay)) =
                    (success.cluster_time, attempt.timing)
                {
                    // The cluster's time arrived with the headers, and a large body may have taken
                    // long to download after that. Add the download time, so that the reading is
                    // current.
                    let download = now.saturating_sub(started + delay);
                    let received = self.transport.now();
                    let reading = ClockReading { cluster_time: time + download, received };
                    *self.clock.lock() = Some(reading);
                }
                let leader = success.leader.as_deref().and_then(|url| self.index_of(url));
                self.routing.lock().handle_success(endpoint, leader, endpoints, now);
            }
            Reply::Problem(problem) if problem.rejects_time_of_id() => *self.clock.lock() = None,
            Reply::Problem(problem) if !problem.is_transient() => {}
            Reply::Problem(_) | Reply::NotSent(_) | Reply::Untrusted(_) | Reply::Lost(_) => {
                self.routing.lock().handle_failure(endpoint, endpoints, now);
                self.addresses.handle_failure(endpoint.url);
            }
        }
        attempt
    }

    fn failures(&self, reasons: BTreeMap<Endpoint, String>) -> Vec<Failure> {
        let mut failures = self.addresses.failures();
        for (endpoint, reason) in reasons {
            let url = &self.urls[endpoint.url];
            let reason = match url.literal_address() {
                Some(_) => reason,
                None => format!("{reason} (at {})", endpoint.address),
            };
            failures.push(Failure { url: url.as_str().to_owned(), reason });
        }
        failures
    }

    /// Returns the index of this url among the urls that the client was configured with. The client
    /// ignores a leader at any other url, because every request carries the token, which must not
    /// be sent to an unknown host.
    fn index_of(&self, url: &str) -> Option<usize> {
        let url = url.trim_end_matches('/');
        self.urls.iter().position(|known| known.as_str() == url)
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
