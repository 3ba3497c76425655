//! Keeps connections from public addresses out, because without TLS anyone could act as a peer.
//!
//! The filter checks the source address of each connection, not the address on which the server
//! listens. So it also protects a machine that gets a public address later, or to which a cloud
//! provider forwards traffic from a public address.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use rustix::io::Errno;

use super::socket::ZmqSocket;

/// The IPv4 networks that the internet does not route, with the lengths of their prefixes.
const NON_PUBLIC_IPV4: [(Ipv4Addr, u32); 13] = [
    (Ipv4Addr::new(0, 0, 0, 0), 8),       // "this network"
    (Ipv4Addr::new(10, 0, 0, 0), 8),      // private
    (Ipv4Addr::new(100, 64, 0, 0), 10),   // shared, as behind a carrier's NAT
    (Ipv4Addr::new(127, 0, 0, 0), 8),     // loopback
    (Ipv4Addr::new(169, 254, 0, 0), 16),  // link-local
    (Ipv4Addr::new(172, 16, 0, 0), 12),   // private
    (Ipv4Addr::new(192, 0, 0, 0), 24),    // assigned to protocols
    (Ipv4Addr::new(192, 0, 2, 0), 24),    // documentation
    (Ipv4Addr::new(192, 168, 0, 0), 16),  // private
    (Ipv4Addr::new(198, 18, 0, 0), 15),   // benchmarks
    (Ipv4Addr::new(198, 51, 100, 0), 24), // documentation
    (Ipv4Addr::new(203, 0, 113, 0), 24),  // documentation
    (Ipv4Addr::new(240, 0, 0, 0), 4),     // reserved, and used for pods in Kubernetes
];

/// The IPv6 networks that the internet does not route, with the lengths of their prefixes.
/// `64:ff9b::/96` is missing on purpose, because a NAT64 gateway maps all public IPv4 addresses
/// into that network.
const NON_PUBLIC_IPV6: [(Ipv6Addr, u32); 6] = [
    (Ipv6Addr::LOCALHOST, 128),
    (Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0), 32), // documentation
    (Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 0), 20),     // documentation
    (Ipv6Addr::new(0xfc00, 0, 0, 0, 0, 0, 0, 0), 7),      // unique local
    (Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 10),     // link-local
    (Ipv6Addr::new(0xfec0, 0, 0, 0, 0, 0, 0, 0), 10),     // site-local
];

/// Makes `socket` close each connection from a public address, before any handshake. Call this
/// before binding the socket to `local`.
pub(super) fn refuse_public_addresses(socket: &mut ZmqSocket, local: SocketAddr) -> io::Result<()> {
    // libzmq matches a source address only against networks of the same address family. On a
    // machine without IPv6, all source addresses are IPv4. Otherwise they are all IPv6, because
    // IPv4 clients appear with IPv4-mapped addresses.
    socket.options().set_ipv6(local.is_ipv6())?;
    if local.is_ipv6() {
        for (network, prefix) in ipv6_networks() {
            socket.accept_from(&format!("{network}/{prefix}"))?;
        }
    } else {
        for (network, prefix) in NON_PUBLIC_IPV4 {
            socket.accept_from(&format!("{network}/{prefix}"))?;
        }
    }
    Ok(())
}

/// Returns all non-public networks in IPv6 notation. The IPv4 networks are included in their mapped
/// form, because an IPv6 socket sees a client at 10.0.0.1 as `::ffff:10.0.0.1`.
fn ipv6_networks() -> impl Iterator<Item = (Ipv6Addr, u32)> {
    let mapping_bits = Ipv6Addr::BITS - Ipv4Addr::BITS;
    let mapped =
        NON_PUBLIC_IPV4.map(|(network, prefix)| (network.to_ipv6_mapped(), mapping_bits + prefix));
    NON_PUBLIC_IPV6.into_iter().chain(mapped)
}

/// Given the `errno` of a connection that libzmq has failed to accept, returns whether the filter
/// for public addresses has refused that connection.
///
/// libzmq has no error code for the filter. It reports a failure of `accept`, with a stale `errno`
/// from some earlier call. So this function blames the filter for every `errno` except those with
/// which `accept` can really fail.
pub(super) fn has_refused(errno: i32) -> bool {
    let lacks_resources = [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM];
    let client_has_gone = [Errno::CONNABORTED, Errno::PROTO, Errno::INVAL];
    !lacks_resources.iter().chain(&client_has_gone).any(|error| error.raw_os_error() == errno)
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn is_admitted(address: &str) -> bool {
        let address = match address.parse().unwrap() {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        let common_bits =
            |network: Ipv6Addr| (network.to_bits() ^ address.to_bits()).leading_zeros();
        ipv6_networks().any(|(network, prefix)| common_bits(network) >= prefix)
    }

    #[test]
    fn the_special_ranges_are_admitted() {
        let addresses = "0.0.0.1 10.0.0.1 100.64.0.0 100.127.255.255 127.0.1.1 169.254.0.1 \
                         172.17.0.1 172.31.255.255 192.0.0.2 192.0.2.1 192.168.0.1 198.18.0.1 \
                         198.19.0.1 198.51.100.1 203.0.113.1 240.0.0.1 ::1 fe80::1 fec0::1 fd00::1 \
                         2001:db8::1 3fff:fff::1";
        for address in addresses.split(' ') {
            assert!(is_admitted(address), "{address}");
        }
    }

    #[test]
    fn their_public_neighbours_are_refused() {
        let addresses = "1.0.0.1 11.0.0.1 100.63.255.255 100.128.0.0 172.15.0.1 172.32.0.1 \
                         192.0.1.1 198.17.0.1 198.20.0.1 223.0.0.1 2001:db9::1 2a00::1 \
                         3fff:1000::1 64:ff9b::11.0.0.1";
        for address in addresses.split(' ') {
            assert!(!is_admitted(address), "{address}");
        }
    }
}
