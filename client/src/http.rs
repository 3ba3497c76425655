//! The real network and clocks: HTTP/1.1 with `ureq`.

use std::io::{self, Read};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use ureq::http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, ETAG};
use ureq::http::{HeaderValue, Response, StatusCode};
use ureq::tls::{RootCerts, TlsConfig};
use ureq::{Agent, Body, SendBody};

use crate::error::Problem;
use crate::transport::{Now, Reply, Request, Success, Transport};

const JSON: &str = "application/json";
const MESSAGE_PACK: &str = "application/msgpack";
const PROBLEM: &str = "application/problem+json";

const MAX_RESPONSE_BYTES: u64 = 256 << 20;

/// So many threads can share a client, and each still finds an open connection.
const MAX_IDLE_CONNECTIONS: usize = 64;

/// Each connection has two buffers of this size. They also limit the headers.
const BUFFER_BYTES: usize = 32 << 10;

pub(crate) struct Http {
    agent: Agent,
    authorization: Option<HeaderValue>,
    created: Instant,
}

/// A body that can be read only once, and that shows afterwards whether it was.
///
/// So the HTTP library cannot repeat a request behind the client's back, such as after a pooled connection has failed.
/// And "not sent" does not depend on the kind of its error: no server can apply a command that was never read.
struct OneShotBody<'a> {
    unread: &'a [u8],
    was_read: bool,
}

impl Http {
    pub(crate) fn new(authorization: Option<HeaderValue>, roots: RootCerts) -> Self {
        #[expect(deprecated, reason = "`ring` builds quickly. The documentation names its limit")]
        let provider = rustls::crypto::ring::default_provider();
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(Arc::new(provider))
            .root_certs(roots)
            .build();
        let config = Agent::config_builder()
            .tls_config(tls)
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(None)
            .max_idle_connections(MAX_IDLE_CONNECTIONS)
            .max_idle_connections_per_host(MAX_IDLE_CONNECTIONS)
            .input_buffer_size(BUFFER_BYTES)
            .output_buffer_size(BUFFER_BYTES)
            .user_agent(concat!("raft-client/", env!("CARGO_PKG_VERSION")))
            .build();
        Self { agent: config.new_agent(), authorization, created: Instant::now() }
    }

    fn post(
        &self,
        url: &str,
        request: &Request<'_>,
        body: &mut OneShotBody<'_>,
        timeout: Duration,
    ) -> Result<Response<Body>, ureq::Error> {
        let mut post = match *request {
            Request::NewId => self.agent.post(format!("{url}/v1/ids")),
            Request::Command { id, .. } => self
                .agent
                .post(format!("{url}/v1/command"))
                .header("idempotency-key", id.to_string()),
            Request::Query { .. } => self.agent.post(format!("{url}/v1/query")),
            Request::LongPoll { unless, wait, .. } => self
                .agent
                .post(format!("{url}/v1/query"))
                .query("unless", unless)
                .query("wait", wait.as_secs().to_string()),
        };
        if let Some(authorization) = &self.authorization {
            post = post.header(AUTHORIZATION, authorization);
        }
        post.header(CONTENT_TYPE, media_type(request))
            .header(CONTENT_LENGTH, body.unread.len())
            .config()
            .timeout_global(Some(timeout))
            .build()
            .send(SendBody::from_reader(body))
    }
}

impl Transport for Http {
    fn send(&self, url: &str, request: &Request<'_>, timeout: Duration) -> Reply {
        let unread = match *request {
            Request::NewId => &[],
            Request::Command { body, .. }
            | Request::Query { body }
            | Request::LongPoll { body, .. } => body,
        };
        let mut body = OneShotBody { unread, was_read: false };
        let response = self.post(url, request, &mut body, timeout);
        match response.and_then(|response| read_reply(request, response)) {
            Ok(reply) => reply,
            Err(error) if body.was_read => Reply::Lost(error.to_string()),
            Err(error) => Reply::NotSent(error.to_string()),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "only the wall clock shows a suspension")]
    fn now(&self) -> Now {
        Now { monotonic: self.created.elapsed(), wall: SystemTime::now() }
    }

    fn sleep(&self, duration: Duration) {
        thread::sleep(duration);
    }
}

impl Read for OneShotBody<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.was_read = true;
        self.unread.read(buffer)
    }
}

/// Returns the type of the request's body, and of a successful response.
fn media_type(request: &Request<'_>) -> &'static str {
    if let Request::NewId = request { JSON } else { MESSAGE_PACK }
}

/// Reads a response. It counts as lost unless it has the form that the service gives it.
fn read_reply(request: &Request<'_>, mut response: Response<Body>) -> Result<Reply, ureq::Error> {
    let body = response.body_mut().with_config().limit(MAX_RESPONSE_BYTES).read_to_vec()?;
    let status = response.status();
    let content_type = response.body().mime_type();

    let is_success = match status {
        StatusCode::OK => content_type == Some(media_type(request)) && !body.is_empty(),
        StatusCode::NO_CONTENT => matches!(request, Request::LongPoll { .. }),
        _ => false,
    };
    if is_success {
        let digest = header(&response, ETAG.as_str()).map(digest_in);
        let leader = header(&response, "raft-leader").map(str::to_owned);
        return Ok(Reply::Success(Success { body, digest, leader }));
    }
    if content_type == Some(PROBLEM) {
        // A proxy may use RFC 9457 too, with other fields.
        if let Ok(mut problem) = serde_json::from_slice::<Problem>(&body) {
            problem.status = status.as_u16();
            return Ok(Reply::Problem(problem));
        }
    }
    Ok(Reply::Lost(format!("a response with the status {status} is not from the service")))
}

/// Returns a header, if it is present and consists of visible ASCII.
fn header<'a>(response: &'a Response<Body>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

/// Returns the digest in an entity tag. A proxy may have marked the tag as weak (RFC 9110, §8.8.3).
fn digest_in(tag: &str) -> String {
    tag.trim_start_matches("W/").trim_matches('"').to_owned()
}
