//! The responses of the endpoint.

use std::fmt;

use bytes::Bytes;

use crate::prometheus::prometheus_client::encoding::prometheus_text::{self, CONTENT_TYPE};
use crate::prometheus::prometheus_client::registry::Registry;

/// The methods that the endpoint allows.
#[derive(Clone, Copy)]
pub(super) enum Method {
    Get,
    Head,
}

/// An encoded response, which any number of connections can share.
pub(super) struct Response {
    bytes: Bytes,
    /// The length of the status line and the headers.
    head_len: usize,
}

impl Response {
    /// Collects the metrics, which blocks for as long as the collectors of the registry do.
    pub(super) fn metrics(registry: &Registry) -> Self {
        let mut body = String::new();
        match prometheus_text::encode(&mut body, registry) {
            Ok(()) => Self::new("200 OK", CONTENT_TYPE, &body),
            Err(fmt::Error) => Self::status("500 Internal Server Error"),
        }
    }

    /// Returns a response whose body only repeats its status.
    pub(super) fn status(status: &str) -> Self {
        Self::new(status, "text/plain", &format!("{status}\n"))
    }

    fn new(status: &str, content_type: &str, body: &str) -> Self {
        let length = body.len();
        let text = format!(
            "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\n\
             Allow: GET, HEAD\r\nConnection: close\r\n\r\n{body}"
        );
        Self { head_len: text.len() - length, bytes: text.into() }
    }

    /// Returns the bytes to send for a request with this method.
    pub(super) fn bytes(&self, method: Method) -> Bytes {
        match method {
            Method::Get => self.bytes.clone(),
            Method::Head => self.bytes.slice(..self.head_len),
        }
    }
}
