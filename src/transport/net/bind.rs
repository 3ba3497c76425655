//! Binds a listening socket to its address.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, Socket, Type};

use super::tcp_options;

/// How many connections may wait to be accepted.
pub(crate) const LISTEN_BACKLOG: i32 = 1_024;

/// The time between two attempts to bind to an address.
const BIND_INTERVAL: Duration = Duration::from_millis(100);

/// How long to wait for an IPv6 address to become available on this machine. After an interface
/// comes up, its addresses cannot be bound for up to two seconds, while the kernel checks that no
/// other machine uses them (duplicate address detection).
const TENTATIVE: Duration = Duration::from_secs(3);

/// Returns a TCP socket that is bound to `endpoint`, and does not listen yet.
pub(crate) fn port(endpoint: &str) -> io::Result<Socket> {
    let address = parse(&with_zone_index(endpoint)?)?;
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    // Allow binding even if connections of the server's previous process still occupy the port, as
    // they do in TIME-WAIT.
    socket.set_reuse_address(true)?;
    tcp_options::set(&socket)?;
    when_available(endpoint, || socket.bind(&address.into()))?;
    Ok(socket)
}

/// Parses an endpoint. The host `*` stands for all IPv4 and IPv6 addresses, or for all IPv4
/// addresses if the machine does not support IPv6.
fn parse(endpoint: &str) -> io::Result<SocketAddr> {
    let authority = endpoint.strip_prefix("tcp://").unwrap_or(endpoint);
    let Some(port) = authority.strip_prefix("*:") else {
        return authority.parse().map_err(io::Error::other);
    };
    let port = port.parse().map_err(io::Error::other)?;
    let has_ipv6 = Socket::new(Domain::IPV6, Type::STREAM, None).is_ok();
    let host = if has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    Ok(SocketAddr::new(host, port))
}

/// Calls `bind`, and returns its result. If the call fails because `endpoint` is an IPv6 address
/// that is not available on this machine yet, this function retries for a few seconds.
fn when_available(endpoint: &str, bind: impl Fn() -> io::Result<()>) -> io::Result<()> {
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
/// This is necessary because the parser of `SocketAddr` does not understand interface names. An
/// endpoint without an interface is returned unchanged.
fn with_zone_index(endpoint: &str) -> io::Result<String> {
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
