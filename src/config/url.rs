//! Checks and normalizes the urls of a configuration.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use crate::endpoint::{Endpoint, Host};

/// The longest path of a Unix socket on Linux, in bytes. `sun_path` holds one more byte, the final
/// NUL.
const MAX_PATH_BYTES: usize = 107;

/// The address of a server. Two spellings of the same address yield the same `endpoint`.
pub(super) struct ParsedUrl {
    pub(super) endpoint: Endpoint,
    /// The configured port, if it is above 65535. Such a port is taken modulo 65536, as in libzmq.
    pub(super) wrapped: Option<ParsedPort>,
}

/// The port of a url.
pub(super) struct ParsedPort {
    /// The port as it is written.
    pub(super) listed: u64,
    /// The port modulo 65536, as libzmq uses it.
    pub(super) port: u16,
}

impl FromStr for ParsedUrl {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Self, UrlError> {
        match text.split_once("://") {
            None => tcp(text),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("tcp") => tcp(rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("ipc") => ipc(rest),
            Some((scheme, _)) => Err(UrlError::UnknownScheme { scheme: scheme.to_owned() }),
        }
    }
}

/// Why a url in the configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum UrlError {
    #[error("unknown scheme `{}`; write `tcp://host:port` or `ipc:///path`", scheme.escape_debug())]
    UnknownScheme { scheme: String },
    #[error("no host; write `host:port`")]
    NoHost,
    #[error(
        "host `{host}` is a wildcard, which no peer can connect to; name the address where peers \
         find this server, and write the wildcard with its port, such as `*:4001`, in the field \
         `listen`"
    )]
    WildcardHost { host: String },
    #[error(
        "invalid host {host:?}; use an address, or a name of letters, digits, `-` and `_` with \
         single dots between its parts"
    )]
    InvalidHost { host: String },
    #[error("invalid IPv4 address {host:?}; write four numbers from 0 to 255, separated by dots")]
    InvalidIpv4 { host: String },
    #[error("invalid IPv6 address in brackets; write it like `[::1]:4001`")]
    InvalidIpv6,
    #[error(
        "a link-local address needs the network interface that leads there, such as \
         `[fe80::1%eth0]:4001`; its name must be the same on all machines"
    )]
    NoInterface,
    #[error("an IPv6 address must stand in brackets; write it like `[::1]:4001`")]
    NoBrackets,
    #[error("no port; write `host:port`, with a port from 1 to 65535")]
    NoPort,
    #[error("invalid port {port:?}; use a number from 1 to 65535")]
    InvalidPort { port: String },
    #[error("no peer can connect to port 0; use 1 to 65535")]
    PortZero,
    #[error("port {port} is above 65535 and wraps to 0; use 1 to 65535")]
    PortWrapsToZero { port: u64 },
    #[error("the path must begin with `/`; write `ipc:///path`")]
    PathNotAbsolute,
    #[error("the path must end with the name of a file; write `ipc:///path`")]
    PathWithoutName,
    #[error("the path contains control characters; remove them")]
    InvalidPath,
    #[error("the path has {length} bytes; the maximum is {MAX_PATH_BYTES}, so use a shorter path")]
    PathTooLong { length: usize },
}

fn tcp(authority: &str) -> Result<ParsedUrl, UrlError> {
    let (host, port) = split_port(authority)?;
    let ParsedPort { listed, port } = wrap_port(port)?;
    let wrapped = (listed != u64::from(port)).then_some(ParsedPort { listed, port });
    Ok(ParsedUrl { endpoint: Endpoint::Tcp { host, port }, wrapped })
}

/// Returns the normalized host, and the port as text, which is not checked.
fn split_port(authority: &str) -> Result<(Host, &str), UrlError> {
    if let Some(bracketed) = authority.strip_prefix('[') {
        let (host, rest) = bracketed.split_once(']').ok_or(UrlError::InvalidIpv6)?;
        let port = rest.strip_prefix(':').ok_or(UrlError::NoPort)?;
        return Ok((ipv6_host(host)?, port));
    }
    let (host, port) = authority.rsplit_once(':').ok_or(UrlError::NoPort)?;
    if [host, authority].iter().any(|text| text.parse::<Ipv6Addr>().is_ok()) {
        return Err(UrlError::NoBrackets);
    }
    Ok((name_or_ipv4_host(host)?, port))
}

fn wrap_port(text: &str) -> Result<ParsedPort, UrlError> {
    let invalid = || UrlError::InvalidPort { port: text.to_owned() };
    if text.is_empty() {
        return Err(UrlError::NoPort);
    }
    // `parse` alone would accept a plus sign.
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(invalid());
    }
    let listed: u64 = text.parse().map_err(|_| invalid())?;
    let port = (listed & 0xffff) as u16;
    if listed == 0 {
        return Err(UrlError::PortZero);
    }
    if port == 0 {
        return Err(UrlError::PortWrapsToZero { port: listed });
    }
    Ok(ParsedPort { listed, port })
}

fn ipv6_host(text: &str) -> Result<Host, UrlError> {
    let (address, zone) = match text.split_once('%') {
        Some((address, zone)) => (address, Some(zone)),
        None => (text, None),
    };
    let address: Ipv6Addr = address.parse().map_err(|_| UrlError::InvalidIpv6)?;
    reject_wildcard(address.to_canonical(), text)?;
    match zone {
        None if address.is_unicast_link_local() => Err(UrlError::NoInterface),
        None => Ok(Host::Ipv6 { address, zone: None }),
        Some(zone) if is_name(zone) => Ok(Host::Ipv6 { address, zone: Some(zone.to_owned()) }),
        Some(_) => Err(UrlError::InvalidIpv6),
    }
}

fn name_or_ipv4_host(text: &str) -> Result<Host, UrlError> {
    if text.is_empty() {
        return Err(UrlError::NoHost);
    }
    if text == "*" {
        return Err(UrlError::WildcardHost { host: text.to_owned() });
    }
    // Allow a trailing dot, as in `db.example.`. It tells the resolver not to append its search
    // domains.
    let name = text.trim_suffix('.');
    if !is_name(name) {
        return Err(UrlError::InvalidHost { host: text.to_owned() });
    }
    let last = name.rsplit('.').next().unwrap_or(name);
    if last.bytes().all(|byte| byte.is_ascii_digit()) {
        let invalid = |_| UrlError::InvalidIpv4 { host: text.to_owned() };
        let address: Ipv4Addr = text.parse().map_err(invalid)?;
        reject_wildcard(address.into(), text)?;
        return Ok(Host::Ipv4(address));
    }
    Ok(Host::Name(text.to_ascii_lowercase()))
}

fn reject_wildcard(address: IpAddr, host: &str) -> Result<(), UrlError> {
    if address.is_unspecified() {
        return Err(UrlError::WildcardHost { host: host.to_owned() });
    }
    Ok(())
}

/// Returns whether the text consists of valid host name labels, separated by dots.
fn is_name(text: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    text.split('.').all(is_label)
}

fn ipc(path: &str) -> Result<ParsedUrl, UrlError> {
    if !path.starts_with('/') {
        return Err(UrlError::PathNotAbsolute);
    }
    if path.chars().any(char::is_control) {
        return Err(UrlError::InvalidPath);
    }
    if path.ends_with('/') || Path::new(path).file_name().is_none() {
        return Err(UrlError::PathWithoutName);
    }
    // Removes double slashes and single dots, so that each path has one spelling.
    let path: PathBuf = Path::new(path).components().collect();
    let length = path.as_os_str().len();
    if length > MAX_PATH_BYTES {
        return Err(UrlError::PathTooLong { length });
    }
    Ok(ParsedUrl { endpoint: Endpoint::Ipc { path: path.display().to_string() }, wrapped: None })
}
