//! Chooses the server at which a call begins.

use std::time::Duration;

/// For how long after a failure the client does not follow hints to that server.
///
/// The leader may be reachable for the other servers, and not for this client. Each call would then wait for it first.
const DISTRUST: Duration = Duration::from_secs(10);

/// What all calls of a client have learned about the servers. A server is an index into the client's urls.
pub(crate) struct Routing {
    preferred: usize,
    distrusted_until: Vec<Duration>,
}

impl Routing {
    pub(crate) fn new(server_count: usize) -> Self {
        Self { preferred: 0, distrusted_until: vec![Duration::ZERO; server_count] }
    }

    pub(crate) fn preferred(&self) -> usize {
        self.preferred
    }

    /// Prefers the leader that the server has named, or else the server itself.
    pub(crate) fn handle_success(&mut self, server: usize, leader: Option<usize>, now: Duration) {
        self.preferred = match leader {
            Some(leader) if now >= self.distrusted_until[leader] => leader,
            _ => server,
        };
    }

    pub(crate) fn handle_failure(&mut self, server: usize, now: Duration) {
        self.distrusted_until[server] = now + DISTRUST;
        if self.preferred == server {
            self.preferred = (server + 1) % self.distrusted_until.len();
        }
    }
}
