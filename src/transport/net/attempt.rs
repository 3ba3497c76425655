//! Makes a connection to a peer.
//!
//! An [`Attempt`] looks up the host name, connects to each address in turn, and lets an [`Opener`]
//! complete the handshake. These steps block, so each attempt runs on a thread of its own.

use std::io;
use std::iter;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockAddr, Socket, Type};

use super::connection::{Candidate, Connection, OpenError, Opener};
use crate::id::Pid;
use crate::key::Keyring;
use crate::stats::ConnectionFailure;
use crate::trace::log;
use crate::transport::Timeouts;

/// The maximum number of addresses that are used from the DNS answer for one host name. No real
/// server needs more.
const MAX_ADDRESSES: usize = 64;

/// An attempt to connect to a peer.
#[derive(Clone)]
pub(crate) struct Attempt {
    pub(super) peer: Pid,
    url: String,
    opener: Arc<dyn Opener>,
    /// This server's secret key and the public keys of its peers. `None` in a cluster without TLS.
    pub(super) keys: Option<Arc<Keyring>>,
    /// The address of the last successful connection, which is tried first.
    pub(super) last: Option<Candidate>,
    /// How often connecting succeeded but the peer never responded, for example because another
    /// program listens at that address. If the peer has several addresses, their list is rotated by
    /// this number, so that a wrong one is not tried first every time.
    pub(super) skipped: usize,
}

/// A new connection with its address, or the cause of the failure.
pub(super) type AttemptResult = Result<(Box<dyn Connection>, Candidate), ConnectionFailure>;

impl Attempt {
    pub(crate) fn new(
        peer: Pid,
        url: &str,
        opener: Arc<dyn Opener>,
        keys: Option<Arc<Keyring>>,
    ) -> Self {
        Self { peer, url: url.to_owned(), opener, keys, last: None, skipped: 0 }
    }

    /// Tries each of the peer's addresses in turn, and returns the first connection that succeeds.
    pub(super) fn run(&self, timeouts: Timeouts) -> AttemptResult {
        let mut failure = ConnectionFailure::Name;
        // Try the last known address first, and query DNS only if that address fails. DNS may be
        // slow, and the peer has probably not moved.
        let others = iter::once_with(|| self.resolve()).flatten();
        let others = others.filter(|candidate| Some(candidate) != self.last.as_ref());
        for candidate in self.last.iter().cloned().chain(others) {
            match self.open(&candidate, timeouts) {
                Ok(connection) => return Ok((connection, candidate)),
                Err(error) => {
                    self.log_failure(&candidate.url, &error.source);
                    failure = more_telling(failure, error.cause);
                }
            }
        }
        Err(failure)
    }

    /// Returns the peer's addresses in the order in which to try them, or an empty list if the
    /// lookup fails. Blocks until DNS answers.
    fn resolve(&self) -> Vec<Candidate> {
        let mut candidates = match endpoints(&self.url) {
            Ok(candidates) => candidates,
            Err(error) => {
                self.log_failure(&self.url, &error);
                return Vec::new();
            }
        };
        self.opener.handle_resolved(&candidates);
        let first = self.skipped % candidates.len().max(1);
        candidates.rotate_left(first);
        candidates
    }

    fn log_failure(&self, url: &str, error: &io::Error) {
        log!(
            debug, "connection", "an attempt to connect failed",
            peer = self.peer.as_u32(), url = url, cause = %error
        );
    }

    /// Connects, and blocks until the handshake is complete.
    fn open(
        &self,
        candidate: &Candidate,
        timeouts: Timeouts,
    ) -> Result<Box<dyn Connection>, OpenError> {
        let socket = connect(&candidate.address, timeouts.connect)?;
        self.opener.open(socket, candidate, self.keys.as_ref(), timeouts.handshake)
    }
}

/// Returns the more informative of two failures at different addresses of the same peer. The
/// ranking, best first:
///
/// 1. A refusal, which shows that the peer's machine is running.
/// 2. Any failure not listed here, such as a timeout.
/// 3. `OtherServer`: the address led to a different server, which says nothing about the peer.
/// 4. `Name`: a failed DNS lookup, and the caller's initial value.
fn more_telling(first: ConnectionFailure, second: ConnectionFailure) -> ConnectionFailure {
    match (first, second) {
        (ConnectionFailure::Name | ConnectionFailure::OtherServer, _) => second,
        (_, ConnectionFailure::OtherServer) => first,
        _ if first.is_refusal() => first,
        _ => second,
    }
}

/// Resolves `url` to the addresses at which a server may be listening. Blocks until DNS answers.
pub(crate) fn endpoints(url: &str) -> io::Result<Vec<Candidate>> {
    if let Some(path) = url.strip_prefix("ipc://") {
        let address = SockAddr::unix(path)?;
        return Ok(vec![Candidate { address, url: url.to_owned(), has_alternatives: false }]);
    }
    let addresses = addresses_of(url.strip_prefix("tcp://").unwrap_or(url))?;
    let has_alternatives = addresses.len() > 1;
    let endpoint = |at: SocketAddr| Candidate {
        address: at.into(),
        url: format!("tcp://{at}"),
        has_alternatives,
    };
    Ok(addresses.into_iter().map(endpoint).collect())
}

/// Looks up a `host:port`, and blocks until DNS answers. On success, the result contains at least
/// one address. The addresses are sorted, with IPv4 first, because DNS may return them in a
/// different order each time.
fn addresses_of(authority: &str) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = authority.rsplit_once(':').ok_or(io::ErrorKind::InvalidInput)?;
    // Remove the brackets around an IPv6 address. `to_socket_addrs` then also resolves the
    // interface name in a link-local address, such as `fe80::1%eth0`.
    let host = host.trim_matches(['[', ']']);
    let port: u16 = port.parse().map_err(io::Error::other)?;
    let mut addresses: Vec<_> = (host, port).to_socket_addrs()?.take(MAX_ADDRESSES).collect();
    if addresses.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
    }
    addresses.sort();
    Ok(addresses)
}

/// Connects to `address`, and returns the socket in blocking mode.
fn connect(address: &SockAddr, timeout: Duration) -> io::Result<Socket> {
    let socket = Socket::new(address.domain(), Type::STREAM, None)?;
    // If the target is an unused port on this machine, the kernel may pick that same port as the
    // source port, and the socket then connects to itself. The check below treats this as a
    // refusal. `SO_REUSEADDR` ensures that such a socket does not prevent the peer from binding the
    // port when it starts.
    socket.set_reuse_address(true)?;
    socket.connect_timeout(address, timeout)?;
    if socket.local_addr()? == *address {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_of_another_server_does_not_hide_the_fault_of_the_peer() {
        use ConnectionFailure::{Name, OtherServer, Refused, Unanswered};
        for fault in [Refused, Unanswered] {
            assert_eq!(more_telling(OtherServer, fault), fault);
            assert_eq!(more_telling(fault, OtherServer), fault);
        }
        assert_eq!(more_telling(Name, OtherServer), OtherServer);
    }

    #[test]
    fn the_urls_of_candidates_have_no_names() {
        let urls = |url| -> Vec<_> {
            endpoints(url).unwrap().into_iter().map(|candidate| candidate.url).collect()
        };
        assert_eq!(urls("tcp://127.0.0.1:80"), ["tcp://127.0.0.1:80"]);
        assert_eq!(urls("tcp://[::1]:80"), ["tcp://[::1]:80"]);
        assert_eq!(urls("ipc:///run/db/1"), ["ipc:///run/db/1"]);
        assert!(urls("tcp://localhost:80")[0].starts_with("tcp://127."));
        // The loopback interface is the first one.
        #[cfg(target_os = "linux")]
        assert_eq!(urls("tcp://[fe80::1%lo]:80"), ["tcp://[fe80::1%1]:80"]);
    }
}
