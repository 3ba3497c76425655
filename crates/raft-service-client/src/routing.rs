//! Chooses the endpoint for each attempt.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::addresses::Endpoint;

/// For how long after a failure the client does not follow hints to that endpoint.
///
/// The leader may be reachable for the other servers, and not for this client. Each call would then wait for it first.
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
            // Two addresses of one name often belong to the same server, such as those for IPv4 and IPv6.
            let failures_at_url = tried.iter().filter(|other| other.url == endpoint.url).count();
            (!is_preferred, failures_at_url, self.last_failure(*endpoint))
        })
    }

    /// Prefers the leader that the server named, or else the server itself.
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

    /// Returns the endpoint of this url with the longest time since a failure, unless even that one is distrusted.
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
