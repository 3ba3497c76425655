//! Where a server listens, or where its peers find it.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

/// A url in parsed form. It is displayed as the normalized url, such as `tcp://db-1:4001`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Endpoint {
    Tcp {
        host: Host,
        port: u16,
    },
    /// A Unix socket, with an absolute path.
    Ipc {
        path: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Host {
    /// A host name, in lower case.
    Name(String),
    Ipv4(Ipv4Addr),
    /// `zone` is the name or the number of a network interface.
    Ipv6 {
        address: Ipv6Addr,
        zone: Option<String>,
    },
    /// All addresses of this machine. A server listens there if its url has a host name other than
    /// `localhost`, and `listen` is not set.
    All,
}

impl Endpoint {
    /// Returns the host name, unless the endpoint has an address or a path instead.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Tcp { host: Host::Name(name), .. } => Some(name),
            Self::Tcp { .. } | Self::Ipc { .. } => None,
        }
    }

    /// Returns whether the host is `Host::All`. In that case the server listens on all addresses
    /// because its url has a host name, and not because the field `listen` says so. Without keys,
    /// such a server refuses connections from public addresses.
    pub(crate) fn is_implicit(&self) -> bool {
        matches!(self, Self::Tcp { host: Host::All, .. })
    }

    /// Returns this endpoint with `Host::All` replaced by `[::]`. Both mean that the server listens
    /// on all addresses. Call this before comparing two endpoints, so that the two forms count as
    /// equal.
    pub(crate) fn to_explicit(&self) -> Self {
        match *self {
            Self::Tcp { host: Host::All, port } => {
                SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into()
            }
            _ => self.clone(),
        }
    }

    pub(crate) fn is_ipv6(&self) -> bool {
        matches!(self, Self::Tcp { host: Host::Ipv6 { .. }, .. })
    }
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        let host = match address {
            SocketAddr::V4(address) => Host::Ipv4(*address.ip()),
            SocketAddr::V6(address) => {
                let zone = (address.scope_id() != 0).then(|| address.scope_id().to_string());
                Host::Ipv6 { address: *address.ip(), zone }
            }
        };
        Self::Tcp { host, port: address.port() }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { host, port } => write!(f, "tcp://{host}:{port}"),
            Self::Ipc { path } => write!(f, "ipc://{path}"),
        }
    }
}

impl Host {
    /// Returns the host as the system's resolver expects it, without brackets.
    pub(crate) fn for_resolver(&self) -> String {
        match self {
            Self::Ipv6 { address, zone: None } => address.to_string(),
            Self::Ipv6 { address, zone: Some(zone) } => format!("{address}%{zone}"),
            Self::Name(_) | Self::Ipv4(_) | Self::All => self.to_string(),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => f.write_str(name),
            Self::Ipv4(address) => address.fmt(f),
            Self::Ipv6 { .. } => write!(f, "[{}]", self.for_resolver()),
            Self::All => f.write_str("*"),
        }
    }
}
