//! Determines the address on which a server listens. It can differ from the url that its peers
//! connect to.

use std::net::{Ipv4Addr, SocketAddr};

use super::error::ConfigError;
use super::fields::JsonField;
use crate::endpoint::{Endpoint, Host};

/// The expected value of the field `listen`, for error messages.
pub(crate) const WANTED: &str = "an address of the server's machine with a port, such as \
                                 `10.0.0.1:4001`, `0.0.0.0:4001` or `*:4001`";

/// Parses a server's `listen` field. Returns `None` if the field is absent.
pub(super) fn from_field(field: JsonField<'_>) -> Result<Option<SocketAddr>, ConfigError> {
    let Some(listen) = field.optional::<String>(WANTED)? else { return Ok(None) };
    match parse(&listen) {
        None => Err(field.error(format!("is {listen:?}; it must be {WANTED}"))),
        address => Ok(address),
    }
}

/// Parses an address with a port, with or without `tcp://`. The host `*` is short for `[::]`.
pub fn parse(text: &str) -> Option<SocketAddr> {
    let authority = match text.split_once("://") {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("tcp") => rest,
        _ => text,
    };
    let address: SocketAddr = match authority.strip_prefix("*:") {
        Some(port) => format!("[::]:{port}").parse().ok()?,
        None => authority.parse().ok()?,
    };
    (address.port() != 0).then_some(address)
}

/// Returns where a server with this url listens if its field `listen` is not set.
///
/// A host name does not say which addresses belong to the machine. On the machine itself, the name
/// may resolve to 127.0.1.1 (Debian), to a router's address, or to an address that changes. A
/// server with a host name therefore listens on all addresses, or only on `127.0.0.1` if the name
/// is `localhost`.
pub(super) fn of_url(url: &Endpoint) -> Endpoint {
    let Endpoint::Tcp { host: Host::Name(name), port } = url else { return url.clone() };
    let host = if name == "localhost" { Host::Ipv4(Ipv4Addr::LOCALHOST) } else { Host::All };
    Endpoint::Tcp { host, port: *port }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_with_a_host_name_listens_on_all_addresses() {
        for (url, expected) in [
            ("tcp://db-1.example:4001", "tcp://*:4001"),
            ("tcp://localhost:4001", "tcp://127.0.0.1:4001"),
            ("tcp://10.0.0.1:4001", "tcp://10.0.0.1:4001"),
            ("tcp://[fe80::1%eth0]:4001", "tcp://[fe80::1%eth0]:4001"),
            ("ipc:///run/db:1", "ipc:///run/db:1"),
        ] {
            assert_eq!(of_url(&Endpoint::parse(url)).to_string(), expected);
        }
    }
}
