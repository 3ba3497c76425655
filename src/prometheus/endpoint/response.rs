//! The responses of the endpoint.

use std::fmt;

use prometheus_client::encoding::prometheus_text::{self, CONTENT_TYPE};
use prometheus_client::registry::Registry;

/// The response to the only request of a connection.
pub(super) struct Response {
    status: &'static str,
    content_type: &'static str,
    /// The length of the body, which a response to `HEAD` leaves out.
    length: usize,
    body: String,
}

impl Response {
    pub(super) fn to(request: &httparse::Request<'_, '_>, registry: &Registry) -> Self {
        let path = request.path.map(|target| target.split('?').next().unwrap_or(target));
        match (request.method, path) {
            (Some("GET"), Some("/metrics")) => Self::metrics(registry),
            (Some("HEAD"), Some("/metrics")) => {
                Self { body: String::new(), ..Self::metrics(registry) }
            }
            (_, Some("/metrics")) => Self::status("405 Method Not Allowed"),
            _ => Self::status("404 Not Found"),
        }
    }

    fn metrics(registry: &Registry) -> Self {
        let mut body = String::new();
        match prometheus_text::encode(&mut body, registry) {
            Ok(()) => {
                Self { status: "200 OK", content_type: CONTENT_TYPE, length: body.len(), body }
            }
            Err(fmt::Error) => Self::status("500 Internal Server Error"),
        }
    }

    pub(super) fn status(status: &'static str) -> Self {
        let body = format!("{status}\n");
        Self { status, content_type: "text/plain", length: body.len(), body }
    }
}

impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { status, content_type, length, body } = self;
        write!(
            f,
            "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\n\
             Allow: GET, HEAD\r\nConnection: close\r\n\r\n{body}"
        )
    }
}
