//! The url of a server.

use std::net::{IpAddr, SocketAddr};

use ureq::http::Uri;

/// The maximum length of a server's url. `ureq` panics if a url is too long, so this limit leaves
/// space for the path and the parameters that each request appends.
const MAX_BYTES: usize = 2048;

#[derive(Clone, Debug)]
pub(crate) struct Url {
    /// Never ends with a slash, so that a path can be appended.
    text: String,
    /// An IPv6 address is stored without brackets.
    host: String,
    port: u16,
    is_https: bool,
}

impl Url {
    /// Accepts `http://` or `https://` with a host, an optional port and an optional path.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text.len() > MAX_BYTES || text.contains(['@', '?', '#']) {
            return None;
        }
        let uri: Uri = text.parse().ok()?;
        let is_https = match uri.scheme_str()? {
            "http" => false,
            "https" => true,
            _ => return None,
        };
        let authority = uri.authority()?;
        // Parse the port here, because `Uri` treats an invalid port like a missing one. A typo in
        // the port would otherwise make the client send its token to the default port.
        let port = match authority.as_str().strip_prefix(authority.host())? {
            "" if is_https => 443,
            "" => 80,
            suffix => suffix.strip_prefix(':')?.parse().ok()?,
        };
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        if host.is_empty() {
            return None;
        }
        let text = text.trim_end_matches('/').to_owned();
        Some(Self { text, host, port, is_https })
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    pub(crate) fn is_https(&self) -> bool {
        self.is_https
    }

    /// Returns the server's address if the host is an IP address, which needs no lookup.
    pub(crate) fn literal_address(&self) -> Option<SocketAddr> {
        let ip: IpAddr = self.host.parse().ok()?;
        Some(SocketAddr::new(ip, self.port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_defaults_to_that_of_the_scheme() {
        let cases = [
            ("http://10.0.0.1", "10.0.0.1:80"),
            ("https://10.0.0.1/seats", "10.0.0.1:443"),
            ("https://[::1]", "[::1]:443"),
            ("http://[::1]:8080/", "[::1]:8080"),
        ];
        for (url, address) in cases {
            let url = Url::parse(url).unwrap();
            assert_eq!(url.literal_address(), Some(address.parse().unwrap()));
        }
    }
}
