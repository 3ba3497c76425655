//! Decides which failure to report when all addresses of a peer's name have failed.
//!
//! A name often has addresses that the peer does not use: `::1` for `localhost`, an IPv6 address
//! without a route, or Docker's 172.17.0.1, which leads back to this machine. They always fail, so
//! their failures say nothing about the peer.

use std::io;
use std::net::{Ipv6Addr, SocketAddr, UdpSocket};

use socket2::SockAddr;

use crate::stats::ConnectionFailure;

/// Ranks an address at which connecting has failed by how likely it is to be the peer's real
/// address. The variants go from the least likely to the most likely.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum AddressEvidence {
    /// Nothing listens at `::1`. That is normal, because a server at `localhost` uses `127.0.0.1`.
    Ipv6Loopback,
    /// The address leads to a wrong server on this machine, possibly to this server itself.
    LocalServer,
    /// The peer was last found at this address, but the lookup no longer returns it.
    FormerAddress,
    /// This machine cannot send to the address.
    NoRoute,
    /// The address leads to a closed port of this machine.
    LocalClosedPort,
    /// A server with another pid listens on another machine.
    RemoteServer,
    /// No machine answers.
    Silence,
    /// Another machine answers, but its port is closed.
    RemoteClosedPort,
    /// A process accepts the connection, but does not complete the handshake.
    Listener,
    /// A server answers, but the keys do not match.
    KeyMismatch,
    /// The peer was last found at this address, and its host name still resolves to the address.
    LastAddress,
}

impl AddressEvidence {
    /// Ranks an address that did not accept the connection.
    pub(super) fn of_connect(address: &SockAddr, error: &io::Error) -> Self {
        let is_ipv6_loopback = address.as_socket().is_some_and(|it| it.ip() == Ipv6Addr::LOCALHOST);
        match error.kind() {
            _ if is_ipv6_loopback => Self::Ipv6Loopback,
            io::ErrorKind::ConnectionRefused if is_local(address) => Self::LocalClosedPort,
            io::ErrorKind::ConnectionRefused => Self::RemoteClosedPort,
            io::ErrorKind::TimedOut | io::ErrorKind::HostUnreachable => Self::Silence,
            _ => Self::NoRoute,
        }
    }

    /// Ranks an address that accepted the connection, and then failed the handshake.
    pub(super) fn of_handshake(address: &SockAddr, cause: ConnectionFailure) -> Self {
        match cause {
            ConnectionFailure::OtherServer if is_local(address) => Self::LocalServer,
            ConnectionFailure::OtherServer => Self::RemoteServer,
            ConnectionFailure::Keys(_) => Self::KeyMismatch,
            _ => Self::Listener,
        }
    }
}

/// Returns whether the address belongs to this machine. The check binds a socket to the address,
/// which succeeds only for a local one.
fn is_local(address: &SockAddr) -> bool {
    let can_bind = |mut address: SocketAddr| {
        address.set_port(0);
        UdpSocket::bind(address).is_ok()
    };
    address.as_socket().is_none_or(can_bind)
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{ConnectionRefused, NetworkUnreachable, TimedOut};

    use super::*;
    use crate::stats::KeyMismatch;

    #[test]
    fn failures_are_ranked_by_how_likely_their_address_is_that_of_the_peer() {
        let address = |text: &str| SockAddr::from(text.parse::<SocketAddr>().unwrap());
        let local = address("127.0.0.1:4001");
        // This address is reserved for documentation, so no machine uses it.
        let remote = address("203.0.113.1:4001");
        let likeliest_first = [
            AddressEvidence::of_handshake(
                &remote,
                ConnectionFailure::Keys(KeyMismatch::OwnKeyRejected),
            ),
            AddressEvidence::of_handshake(&remote, ConnectionFailure::Unanswered),
            AddressEvidence::of_connect(&remote, &ConnectionRefused.into()),
            AddressEvidence::of_connect(&remote, &TimedOut.into()),
            AddressEvidence::of_handshake(&remote, ConnectionFailure::OtherServer),
            AddressEvidence::of_connect(&local, &ConnectionRefused.into()),
            AddressEvidence::of_connect(&remote, &NetworkUnreachable.into()),
            AddressEvidence::of_handshake(&local, ConnectionFailure::OtherServer),
            AddressEvidence::of_connect(&address("[::1]:4001"), &ConnectionRefused.into()),
        ];
        assert!(likeliest_first.is_sorted_by(|a, b| a > b), "{likeliest_first:?}");
    }
}
