//! Lets web pages of other origins call the API, by the CORS protocol of the Fetch Standard.
//!
//! The CORS layer of `tower-http` does not fit. It answers every `OPTIONS` request with 200, even
//! from an origin that is not allowed, so the developer of that page would get no explanation. Those
//! requests would also bypass the request log and the metrics.

use axum::extract::Request;
use axum::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS,
    ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};

use crate::error::Error;
use crate::failure::{Code, Failure};

/// The allowed origins, spelled as browsers send them.
#[derive(Debug, Default)]
pub(super) struct Origins(Vec<HeaderValue>);

impl Origins {
    /// Allows the `listed` origins, and the origins of the cluster's own servers. The latter are
    /// included so that a web page that was loaded from one server can fail over to the other
    /// servers.
    pub(super) fn new(listed: &[String], public_urls: &[Uri]) -> Result<Self, Error> {
        let mut origins: Vec<_> = public_urls.iter().filter_map(origin_of).collect();
        for text in listed {
            let Some(origin) = parse(text) else {
                let message = format!("`{text}` is not an origin such as https://shop.example.com");
                return Err(Error::new(message));
            };
            origins.push(origin);
        }
        Ok(Self(origins))
    }

    /// Returns the origin of a request if it is allowed.
    pub(super) fn find(&self, headers: &HeaderMap) -> Option<&HeaderValue> {
        let origin = headers.get(ORIGIN)?;
        self.0.iter().find(|allowed| *allowed == origin)
    }

    /// Answers a CORS preflight request, with which a browser asks whether a web page may call the
    /// API. Browsers never send a token with a preflight, so only the origin is checked.
    pub(super) fn preflight(&self, headers: &HeaderMap) -> Result<Response, Failure> {
        if self.find(headers).is_none() {
            let detail = "web pages of this origin may not call; see `Program::allow_origin`";
            return Err(Failure::new(Code::Forbidden, detail));
        }
        let permissions = [
            (ACCESS_CONTROL_ALLOW_HEADERS, "authorization, content-type, idempotency-key"),
            (ACCESS_CONTROL_MAX_AGE, "600"),
        ];
        Ok((StatusCode::NO_CONTENT, permissions).into_response())
    }
}

pub(super) fn is_preflight(request: &Request) -> bool {
    request.method() == Method::OPTIONS
        && request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

/// Adds the CORS headers that let a web page of this origin read the response. The page may also
/// read `ETag`, which it needs for watches, and `Raft-Leader` and `Raft-Time`.
pub(super) fn share(response: &mut Response, origin: &HeaderValue) {
    let exposed = HeaderValue::from_static("etag, raft-leader, raft-time");
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
    headers.insert(VARY, HeaderValue::from_static("origin"));
}

fn parse(origin: &str) -> Option<HeaderValue> {
    let url: Uri = origin.parse().ok()?;
    if url.path_and_query()? != "/" || origin.contains('*') {
        return None;
    }
    origin_of(&url)
}

/// Serializes the origin of a url (RFC 6454, §6.2).
fn origin_of(url: &Uri) -> Option<HeaderValue> {
    let scheme = url.scheme_str()?;
    let host = url.host()?;
    let origin = match (scheme, url.port_u16()) {
        (_, None) | ("http", Some(80)) | ("https", Some(443)) => format!("{scheme}://{host}"),
        (_, Some(port)) => format!("{scheme}://{host}:{port}"),
    };
    origin.to_ascii_lowercase().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_listed_origins_and_those_of_the_public_urls_are_allowed() {
        let listed = ["https://Shop.test:443/".to_owned()];
        let origins = Origins::new(&listed, &[Uri::from_static("http://[::1]:81/seats")]).unwrap();
        let is_allowed = |origin: &str| {
            origins.find(&HeaderMap::from_iter([(ORIGIN, origin.parse().unwrap())])).is_some()
        };
        for origin in ["https://shop.test", "http://[::1]:81"] {
            assert!(is_allowed(origin), "{origin}");
        }
        for origin in ["http://shop.test", "https://shop.test.evil.test", "http://[::1]", "null"] {
            assert!(!is_allowed(origin), "{origin}");
        }
    }

    #[test]
    fn an_origin_that_no_browser_would_send_is_an_error() {
        for text in ["*", "https://*.shop.test", "shop.test", "https://shop.test/cart", "null", ""]
        {
            assert!(Origins::new(&[text.to_owned()], &[]).is_err(), "{text}");
        }
    }
}
