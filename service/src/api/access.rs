//! Decides who may call a service.

use std::net::IpAddr;
use std::path::Path;
use std::{fmt, fs};

use axum::http::header::{AUTHORIZATION, HOST, ORIGIN};
use axum::http::{HeaderMap, HeaderValue, Uri};
use subtle::ConstantTimeEq;

use crate::error::{Context, Error};
use crate::failure::{Code, Failure};

/// Who may call an [`Api`](crate::Api). The probes `/ready` and `/live` are open to all.
#[derive(Debug)]
#[non_exhaustive]
pub enum Access {
    /// Every program that reaches the port, but no web page of another site. Use this at a loopback address.
    ///
    /// A page can point its own name at this machine, which is called DNS rebinding. So the `Host` of a request must
    /// be `localhost`, an IP address, or the host of a `public_url` in the configuration. The same holds for an
    /// `Origin`, whose address must also be one of loopback.
    Loopback,
    /// Clients with a bearer token.
    Tokens(Tokens),
    /// Everybody who reaches the port, under any name.
    Anyone,
}

/// The bearer tokens of a service. `Debug` does not show them.
pub struct Tokens(Vec<Token>);

struct Token {
    secret: String,
    right: Right,
}

/// What a request needs, or what a token allows. A greater right includes the lesser one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Right {
    Read,
    Write,
}

impl Access {
    /// Checks a request. `own_hosts` are the hosts of the public urls.
    pub(super) fn check(
        &self,
        headers: &HeaderMap,
        needed: Right,
        own_hosts: &[String],
    ) -> Result<(), Failure> {
        match self {
            Self::Loopback => check_site(headers, own_hosts),
            Self::Tokens(tokens) => tokens.check(headers, needed),
            Self::Anyone => Ok(()),
        }
    }
}

/// Refuses requests from web pages of other sites. Browsers always send `Host`, and `Origin` with each POST.
fn check_site(headers: &HeaderMap, own_hosts: &[String]) -> Result<(), Failure> {
    if let Some(host) = headers.get(HOST) {
        // A page can only rebind a name, so each address is safe here.
        if !is_own(host, own_hosts, |_| true) {
            let detail = "the Host must be localhost, an IP address, or that of a `public_url`";
            return Err(Failure::new(Code::Forbidden, detail));
        }
    }
    // The content type does not protect `/v1/ids`, which has no body.
    if let Some(origin) = headers.get(ORIGIN) {
        if !is_own(origin, own_hosts, |address| address.is_loopback()) {
            return Err(Failure::new(Code::Forbidden, "web pages of other sites may not call"));
        }
    }
    Ok(())
}

fn is_own(header: &HeaderValue, own_hosts: &[String], is_own_address: fn(IpAddr) -> bool) -> bool {
    let Ok(uri) = Uri::try_from(header.as_bytes()) else {
        return false;
    };
    let host = uri.host().unwrap_or_default();
    host.eq_ignore_ascii_case("localhost")
        || own_hosts.iter().any(|own| own.eq_ignore_ascii_case(host))
        || host.trim_matches(['[', ']']).parse().is_ok_and(is_own_address)
}

impl Tokens {
    /// Reads a file with one token per line. A line `TOKEN read` allows only queries and metrics. Empty lines and lines
    /// that begin with `#` are skipped.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, has another kind of line, or has no token.
    pub fn load(file: impl AsRef<Path>) -> Result<Self, Error> {
        let file = file.as_ref();
        let failed = format!("cannot use the tokens in {}", file.display());
        let text = fs::read_to_string(file).context(&failed)?;
        Self::parse(&text).context(&failed)
    }

    fn parse(text: &str) -> Result<Self, Error> {
        let mut tokens = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let words: Vec<_> = line.split_whitespace().collect();
            let (secret, right) = match words[..] {
                [] => continue,
                [first, ..] if first.starts_with('#') => continue,
                [secret] => (secret, Right::Write),
                [secret, "read"] => (secret, Right::Read),
                _ => {
                    return Err(Error::new(format!(
                        "line {number} must be `TOKEN` or `TOKEN read`"
                    )));
                }
            };
            tokens.push(Token { secret: secret.to_owned(), right });
        }
        if tokens.is_empty() {
            return Err(Error::new("the file has no token"));
        }
        Ok(Self(tokens))
    }

    fn check(&self, headers: &HeaderMap, needed: Right) -> Result<(), Failure> {
        match bearer_token(headers).and_then(|secret| self.right_of(secret)) {
            Some(right) if right >= needed => Ok(()),
            Some(_) => Err(Failure::new(Code::Forbidden, "this token allows only queries")),
            None => {
                let detail = "send a valid token as `Authorization: Bearer TOKEN`";
                Err(Failure::new(Code::Unauthorized, detail))
            }
        }
    }

    /// Compares with all tokens, in a time that depends only on the lengths.
    fn right_of(&self, secret: &str) -> Option<Right> {
        let is_equal = |token: &&Token| token.secret.as_bytes().ct_eq(secret.as_bytes()).into();
        self.0.iter().filter(is_equal).map(|token| token.right).min()
    }
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let header = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("Bearer").then_some(token.trim())
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tokens").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_in_the_file_grants_nothing_and_shows_no_token() {
        let error = Tokens::parse("# clients\n\nsecret readonly").unwrap_err();
        assert_eq!(error.to_string(), "line 3 must be `TOKEN` or `TOKEN read`");
        assert!(Tokens::parse("# secret\n").is_err());
    }

    #[test]
    fn only_names_that_a_web_page_cannot_own_are_accepted() {
        let is_accepted = |host: &str| {
            let headers = HeaderMap::from_iter([(HOST, host.parse().unwrap())]);
            check_site(&headers, &["shop.test".to_owned()]).is_ok()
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
            check_site(&headers, &["shop.test".to_owned()]).is_ok()
        };
        for origin in ["http://localhost:3000", "http://[::1]:3000", "https://shop.test"] {
            assert!(is_accepted(origin), "{origin}");
        }
        for origin in ["https://evil.test", "http://192.0.2.1", "null"] {
            assert!(!is_accepted(origin), "{origin}");
        }
    }
}
