//! Decides who may call a service.

use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::{HeaderMap, HeaderValue, Uri};

use super::origins::Origins;
use super::tokens::{Right, Token, Tokens};
use crate::caller::Caller;
use crate::failure::{Code, Failure};

/// Decides who may call an [`Api`](crate::Api). The health checks `/ready` and `/live` are open to
/// all.
#[derive(Debug)]
#[non_exhaustive]
pub enum Access {
    /// Admits every program that can reach the port, without a token, but refuses web pages of
    /// other sites. Use this when the server listens at a loopback address.
    ///
    /// A hostile web page can make its own host name resolve to this machine (DNS rebinding). To
    /// prevent that attack, the `Host` header of a request must be `localhost`, an IP address, or
    /// the host of a `public_url` in the configuration. An `Origin` header must be `localhost`, a
    /// loopback address, the host of a `public_url`, or an origin that the program
    /// [allows](crate::Program::allow_origin).
    Loopback,
    /// Admits only clients that send one of these bearer tokens.
    Tokens(Tokens),
    /// Admits everyone who can reach the port, and checks neither `Host` nor `Origin`.
    Anyone,
}

/// The result of authenticating a request. It tells who the caller is, and what the caller may do.
pub(super) enum Grant<'a> {
    /// The server runs without tokens.
    Open,
    Token {
        token: Arc<Token>,
        tokens: &'a Tokens,
    },
}

impl Access {
    /// Identifies the caller of a request.
    pub(super) fn authenticate(
        &self,
        headers: &HeaderMap,
        public_urls: &[Uri],
        origins: &Origins,
    ) -> Result<Grant<'_>, Failure> {
        match self {
            Self::Loopback => check_site(headers, public_urls, origins).map(|()| Grant::Open),
            Self::Tokens(tokens) => {
                Ok(Grant::Token { token: find_token(headers, tokens)?, tokens })
            }
            Self::Anyone => Ok(Grant::Open),
        }
    }
}

impl Grant<'_> {
    pub(super) fn caller(&self) -> Caller {
        match self {
            Self::Open => Caller::ANYONE,
            Self::Token { token, .. } => token.caller.clone(),
        }
    }

    pub(super) fn require(&self, needed: Right) -> Result<(), Failure> {
        match self {
            Self::Token { token, .. } if token.right < needed => Err(Failure::new(
                Code::Forbidden,
                "this token allows only queries; use a token that is not marked `read`",
            )),
            Self::Token { .. } | Self::Open => Ok(()),
        }
    }

    /// Awaits `read_body`, but fails as soon as the token is revoked. Otherwise a client could
    /// begin a request, send the body slowly, and have the request executed well after its token
    /// was revoked.
    pub(super) async fn unless_revoked<T>(
        &self,
        read_body: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            failure = self.revoked() => Err(failure),
            body = read_body => body,
        }
    }

    /// Waits until the token is revoked, and returns the error for its client.
    pub(super) async fn revoked(&self) -> Failure {
        match self {
            Self::Open => pending().await,
            Self::Token { token, tokens } => tokens.removed(token).await,
        }
        Failure::new(Code::Unauthorized, "the token was revoked or changed during this request")
    }
}

/// Refuses requests from web pages of other sites. A missing header is accepted, because browsers
/// send `Host` with every request and `Origin` with every POST.
fn check_site(headers: &HeaderMap, public_urls: &[Uri], origins: &Origins) -> Result<(), Failure> {
    if let Some(host) = headers.get(HOST) {
        // This check prevents DNS rebinding, in which a hostile page makes its own host name
        // resolve to this machine. That attack needs a name, so any IP address is accepted as the
        // `Host`.
        if !is_socket_address(host) && !is_own(host, public_urls, |_| true) {
            let detail = "the Host must be localhost, an IP address, or that of a `public_url`";
            return Err(Failure::new(Code::Forbidden, detail));
        }
    }
    // Check the origin too. Commands and queries require a content type that a browser sends to
    // another site only with that site's consent. But `/v1/ids` requires no content type, so any
    // web page could call it.
    if let Some(origin) = headers.get(ORIGIN) {
        let is_allowed = origins.find(headers).is_some();
        if !is_allowed && !is_own(origin, public_urls, |address| address.is_loopback()) {
            return Err(Failure::new(Code::Forbidden, "web pages of other sites may not call"));
        }
    }
    Ok(())
}

/// Returns whether the `Host` is an IP address with a port. This is a fast path for the most common
/// case, which avoids parsing a URI.
fn is_socket_address(host: &HeaderValue) -> bool {
    host.to_str().is_ok_and(|host| host.parse::<SocketAddr>().is_ok())
}

fn is_own(header: &HeaderValue, public_urls: &[Uri], is_own_address: fn(IpAddr) -> bool) -> bool {
    let Ok(uri) = Uri::try_from(header.as_bytes()) else {
        return false;
    };
    let host = uri.host().unwrap_or_default();
    host.eq_ignore_ascii_case("localhost")
        || public_urls.iter().filter_map(Uri::host).any(|own| own.eq_ignore_ascii_case(host))
        || host.trim_matches(['[', ']']).parse().is_ok_and(is_own_address)
}

fn find_token(headers: &HeaderMap, tokens: &Tokens) -> Result<Arc<Token>, Failure> {
    let Some(secret) = bearer_token(headers) else {
        let detail = "send a token as `Authorization: Bearer TOKEN`";
        return Err(Failure::new(Code::Unauthorized, detail));
    };
    let unknown = || Failure::new(Code::Unauthorized, "this server does not know the token");
    tokens.find(secret).ok_or_else(unknown)
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let header = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("Bearer").then_some(token.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_a_web_page_cannot_own_are_accepted() {
        let is_accepted = |host: &str| {
            let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            check_site(&headers, &[Uri::from_static("https://shop.test")], &Origins::default())
                .is_ok()
        };
        for host in ["localhost", "LOCALHOST:80", "127.0.0.1:8081", "[::1]:80", "shop.test:443"] {
            assert!(is_accepted(host), "{host}");
        }
        for host in ["evil.test", "localhost.evil.test", "127.0.0.1.evil.test:80", ""] {
            assert!(!is_accepted(host), "{host}");
        }
    }

    #[test]
    fn only_pages_of_this_machine_and_of_the_public_urls_may_call() {
        let is_accepted = |origin: &str| {
            let headers = HeaderMap::from_iter([(ORIGIN, origin.parse().unwrap())]);
            check_site(&headers, &[Uri::from_static("https://shop.test")], &Origins::default())
                .is_ok()
        };
        for origin in ["http://localhost:3000", "http://[::1]:3000", "https://shop.test"] {
            assert!(is_accepted(origin), "{origin}");
        }
        for origin in ["https://evil.test", "http://192.0.2.1", "null"] {
            assert!(!is_accepted(origin), "{origin}");
        }
    }
}
