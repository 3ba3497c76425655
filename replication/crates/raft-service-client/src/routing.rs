//! Chooses the endpoint for each attempt.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::addresses::Endpoint;

/// After an attempt at an endpoint has failed, the client ignores responses that name this endpoint
/// as the leader for this long.
///
/// The other servers may be able to reach the leader while this client cannot. If the client kept
/// following their hints, every call would first waste a timeout on the leader.
const DISTRUST: Duration = Duration::from_secs(10);

/// The state of the endpoints, as observed by all calls of a client.
#[derive(Default)]
pub(crate) struct Routing {
    preferred: Option<Endpoint>,
    last_failures: BTreeMap<Endpoint, Duration>,
}

impl Routing {
    /// Returns the most promising endpoint that a call has not yet tried in its current round.
    pub(crate) fn choose(&self, endpoints: &[Endpoint], tried: &[Endpoint]) -> Option<Endpoint> {
        let untried = endpoints.iter().copied().filter(|endpoint| !tried.contains(endpoint));
        untried.min_by_key(|endpoint| {
            let is_preferred = self.preferred == Some(*endpoint);
            // Prefer urls at which fewer addresses have failed in this round. Two addresses of one
            // host name often belong to the same server, such as its IPv4 and IPv6 addresses, so
            // they are likely to fail together.
            let failures_at_url = tried.iter().filter(|other| other.url == endpoint.url).count();
            (!is_preferred, failures_at_url, self.last_failure(*endpoint))
        })
    }

    /// Chooses the endpoint that the next call tries first. This is the leader that the response
    /// named, unless the leader has failed recently or is unknown. In those cases it is the
    /// endpoint that has just responded.
    pub(crate) fn handle_success(
        &mut self,
        endpoint: Endpoint,
        leader_url: Option<usize>,
        endpoints: &[Endpoint],
        now: Duration,
    ) {
        let leader = match leader_url {
            Some(url) if url != endpoint.url => self.trusted_endpoint(url, endpoints, now),
            _ => None,
        };
        self.preferred = Some(leader.unwrap_or(endpoint));
    }

    pub(crate) fn handle_failure(
        &mut self,
        endpoint: Endpoint,
        endpoints: &[Endpoint],
        now: Duration,
    ) {
        self.last_failures.retain(|known, _| endpoints.contains(known));
        self.last_failures.insert(endpoint, now);
        if self.preferred == Some(endpoint) {
            self.preferred = None;
        }
    }

    /// Returns the endpoint of this url that has gone longest without a failure. Returns `None` if
    /// all endpoints of the url have failed within the last `DISTRUST`.
    fn trusted_endpoint(
        &self,
        url: usize,
        endpoints: &[Endpoint],
        now: Duration,
    ) -> Option<Endpoint> {
        let candidates = endpoints.iter().copied().filter(|endpoint| endpoint.url == url);
        let best = candidates.min_by_key(|endpoint| self.last_failure(*endpoint))?;
        match self.last_failure(best) {
            Some(failed) if now < failed + DISTRUST => None,
            _ => Some(best),
        }
    }

    fn last_failure(&self, endpoint: Endpoint) -> Option<Duration> {
        self.last_failures.get(&endpoint).copied()
    }
}
