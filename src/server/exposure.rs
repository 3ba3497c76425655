//! Keeps a server without TLS off the public addresses of its machine, where anyone could act as a
//! peer.
//!
//! Only a url with a host name needs this check. It makes the server listen on all addresses,
//! although the configuration names none of them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::StartError;
use crate::endpoint::{Endpoint, Host};

/// Fails if `endpoint` is `tcp://*:PORT`, and the machine has a public address or may have one.
/// A wildcard in `listen` passes, because its endpoint is `tcp://[::]:PORT` or `tcp://0.0.0.0:PORT`.
pub(super) fn check(endpoint: &Endpoint) -> Result<(), StartError> {
    let Endpoint::Tcp { host: Host::All, port } = *endpoint else { return Ok(()) };
    let interfaces = if_addrs::get_if_addrs().map_err(|error| {
        let message = format!(
            "cannot check whether this machine has a public address ({error}): set the field \
             `listen`"
        );
        StartError::bind(endpoint, io::Error::other(message))
    })?;
    match interfaces.iter().map(if_addrs::Interface::ip).find(|ip| is_public(*ip)) {
        Some(ip) => Err(StartError::PublicAddress { address: SocketAddr::new(ip, port) }),
        None => Ok(()),
    }
}

/// Returns whether the internet routes packets to this address. `IpAddr::is_global` is unstable.
fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => is_public_v4(address),
        IpAddr::V6(address) => is_public_v6(address),
    }
}

fn is_public_v4(address: Ipv4Addr) -> bool {
    match address.octets() {
        // "This network", multicast and reserved.
        [0 | 224.., ..] => false,
        // Shared, as behind a carrier's NAT (RFC 6598).
        [100, 64..=127, ..] => false,
        // Assigned to protocols, such as the translation to IPv6 (RFC 6890).
        [192, 0, 0, _] => false,
        // Benchmarks (RFC 2544).
        [198, 18..=19, ..] => false,
        _ => {
            !(address.is_private()
                || address.is_loopback()
                || address.is_link_local()
                || address.is_documentation())
        }
    }
}

fn is_public_v6(address: Ipv6Addr) -> bool {
    match address.segments() {
        // Documentation (RFC 3849 and RFC 9637).
        [0x2001, 0xdb8, ..] | [0x3fff, ..=0xfff, ..] => false,
        // Global unicast, which excludes link-local and unique local addresses.
        [first, ..] => (0x2000..=0x3fff).contains(&first),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_special_ranges_are_not_public() {
        let addresses = "0.0.0.1 10.0.0.1 100.64.0.0 100.127.255.255 127.0.1.1 169.254.0.1 \
                         172.17.0.1 192.0.0.2 192.0.2.1 192.168.0.1 198.18.0.1 198.19.0.1 \
                         198.51.100.1 203.0.113.1 240.0.0.1 ::1 fe80::1 fd00::1 2001:db8::1 \
                         3fff:fff::1";
        for address in addresses.split(' ') {
            assert!(!is_public(address.parse().unwrap()), "{address}");
        }
    }

    #[test]
    fn their_neighbours_are_public() {
        let addresses = "1.0.0.1 11.0.0.1 100.63.255.255 100.128.0.0 172.32.0.1 192.0.1.1 \
                         198.17.0.1 198.20.0.1 223.0.0.1 2001:db9::1 2a00::1 3fff:1000::1";
        for address in addresses.split(' ') {
            assert!(is_public(address.parse().unwrap()), "{address}");
        }
    }
}
