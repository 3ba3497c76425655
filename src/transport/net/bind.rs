//! Binds a listening socket to its address.

use std::io;
use std::net::ToSocketAddrs;
use std::thread;
use std::time::{Duration, Instant};

/// How many connections may wait to be accepted.
pub(crate) const LISTEN_BACKLOG: i32 = 1_024;

/// The time between two attempts to bind to an address.
const BIND_INTERVAL: Duration = Duration::from_millis(100);

/// How long to wait for an IPv6 address to become available on this machine. After an interface
/// comes up, its addresses cannot be bound for up to two seconds, while the kernel checks that no
/// other machine uses them (duplicate address detection).
const TENTATIVE: Duration = Duration::from_secs(3);

/// Calls `bind`, and returns its result. If the call fails because `endpoint` is an IPv6 address
/// that is not available on this machine yet, this function retries for a few seconds.
pub(crate) fn when_available(endpoint: &str, bind: impl Fn() -> io::Result<()>) -> io::Result<()> {
    let is_ipv6 = endpoint.starts_with("tcp://[");
    let deadline = Instant::now() + TENTATIVE;
    loop {
        let Err(error) = bind() else { return Ok(()) };
        let is_missing = error.kind() == io::ErrorKind::AddrNotAvailable;
        if !(is_missing && is_ipv6 && Instant::now() < deadline) {
            return Err(error);
        }
        thread::sleep(BIND_INTERVAL);
    }
}

/// Replaces the name of a network interface by its number: `[fe80::1%eth0]` becomes `[fe80::1%2]`.
/// This is necessary because neither the bundled libzmq nor the parser of `SocketAddr` understands
/// interface names. An endpoint without an interface is returned unchanged.
pub(crate) fn with_zone_index(endpoint: &str) -> io::Result<String> {
    let Some((address, port)) = endpoint
        .strip_prefix("tcp://[")
        .and_then(|authority| authority.split_once("]:"))
        .filter(|(address, _)| address.contains('%'))
    else {
        return Ok(endpoint.into());
    };
    let port: u16 = port.parse().map_err(io::Error::other)?;
    let found = (address, port).to_socket_addrs().ok().and_then(|mut found| found.next());
    found.map(|address| format!("tcp://{address}")).ok_or_else(|| {
        let zone = address.rsplit('%').next().unwrap_or_default();
        io::Error::other(format!("this machine has no network interface `{zone}`"))
    })
}
