//! Implements `Transport` with the real network and the real clocks. Requests use HTTP/1.1, through
//! `ureq`.

mod certificate;
mod lookups;
mod pools;
#[cfg(test)]
mod tests;

use std::io::{self, Read};
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use ureq::http::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, ETAG, EXPECT};
use ureq::http::{HeaderValue, Response, StatusCode};
use ureq::tls::Certificate;
use ureq::{Body, SendBody, Timeout};

use self::lookups::Lookups;
use self::pools::Pools;
use crate::error::Problem;
use crate::transport::{
    Attempt, FinishedLookup, LookupResult, Now, Reply, Request, Success, Timeouts, Timing,
    Transport,
};
use crate::url::Url;

const JSON: &str = "application/json";
const MESSAGE_PACK: &str = "application/msgpack";
const PROBLEM: &str = "application/problem+json";

/// The latest time that a UUIDv7 can hold.
const MAX_ID_MILLIS: u64 = (1 << 48) - 1;

const MAX_RESPONSE_BYTES: u64 = 256 << 20;

/// If a body is larger than this, the client sends the headers first and waits for `100 Continue`.
/// It sends the body anyway after [`CONTINUE_TIMEOUT`], because a proxy may never send
/// `100 Continue`.
const MAX_UNANNOUNCED_BYTES: usize = 64 << 10;
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest digest that the client accepts from a server. The digest becomes part of the url of
/// the next long poll, and `ureq` panics if a url is too long.
const MAX_DIGEST_BYTES: usize = 256;

/// Once a response has begun to arrive, the client tolerates pauses of at least this length. On a
/// congested link, TCP may need seconds to retransmit a lost packet.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest timeout that is passed to `ureq`. It adds the timeout to an `Instant`, which would
/// panic on overflow with a value such as `Duration::MAX`.
const MAX_TOTAL_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

pub(crate) struct Http {
    pools: Pools,
    lookups: Arc<Lookups>,
    authorization: Option<HeaderValue>,
    created: Instant,
}

/// A request body that can be read only once, and that records whether `ureq` has started to read
/// it.
///
/// This has two purposes. First, `ureq` cannot resend the request by itself, for example after a
/// pooled connection fails. Second, the client can tell that a request was not sent without having
/// to interpret the error: if `ureq` never read the body, no server can have received the command.
struct OneShotBody<'a> {
    unread: &'a [u8],
    was_read: bool,
}

impl Http {
    pub(crate) fn new(authorization: Option<HeaderValue>, roots: &[Certificate<'static>]) -> Self {
        let pools = Pools::new(roots);
        Self { pools, lookups: Arc::default(), authorization, created: Instant::now() }
    }

    /// Sends a request, and blocks until the status and the headers of the response have arrived.
    fn post(
        &self,
        url: &Url,
        address: SocketAddr,
        request: &Request<'_>,
        body: &mut OneShotBody<'_>,
        timeouts: Timeouts,
    ) -> Result<Response<Body>, ureq::Error> {
        // Fail early if the system clock is set to a time before 1970, because rustls would panic
        // when it reads the clock.
        if url.is_https() && self.now().wall < SystemTime::UNIX_EPOCH {
            return Err(ureq::Error::Tls("the local clock is set to a time before 1970"));
        }
        let agent = self.pools.agent(address);
        let url = url.as_str();
        let mut post = match *request {
            Request::NewId => agent.post(format!("{url}/v1/ids")),
            Request::Command { id, .. } => {
                agent.post(format!("{url}/v1/command")).header("idempotency-key", id.to_string())
            }
            Request::Query { .. } => agent.post(format!("{url}/v1/query")),
            Request::LongPoll { unless, wait, .. } => agent
                .post(format!("{url}/v1/query"))
                .query("unless", unless)
                .query("wait", wait.as_secs().to_string()),
        };
        if let Some(authorization) = &self.authorization {
            post = post.header(AUTHORIZATION, authorization);
        }
        // Ask the server before uploading a large body. A server that refuses a request because of
        // its headers, such as a wrong token, closes the connection. The upload would then fail
        // with a write error, and the client would never see the response that explains the
        // refusal.
        if body.unread.len() > MAX_UNANNOUNCED_BYTES {
            post = post.header(EXPECT, "100-continue");
        }
        post.header(CONTENT_TYPE, media_type(request))
            .header(CONTENT_LENGTH, body.unread.len())
            .config()
            .timeout_connect(Some(timeouts.connect))
            .timeout_await_100(Some(CONTINUE_TIMEOUT))
            .timeout_per_write(Some(timeouts.response))
            .timeout_recv_response(Some(timeouts.response))
            .timeout_per_read(Some(timeouts.response.max(STALL_TIMEOUT)))
            .timeout_global(Some(timeouts.total.min(MAX_TOTAL_TIMEOUT)))
            .build()
            .send(SendBody::from_reader(body))
    }
}

impl Transport for Http {
    fn send(
        &self,
        url: &Url,
        address: SocketAddr,
        request: &Request<'_>,
        timeouts: Timeouts,
    ) -> Attempt {
        let started = Instant::now();
        let mut body = OneShotBody { unread: request.body(), was_read: false };
        let response = self.post(url, address, request, &mut body, timeouts);
        let response_time = started.elapsed();
        let error = match response.and_then(|response| read_reply(request, response)) {
            Ok(reply) => return Attempt { reply, timing: Timing::Responded(response_time) },
            Err(error) => error,
        };

        let timing = match error {
            ureq::Error::Timeout(Timeout::Connect) => Timing::ConnectTimedOut,
            ureq::Error::Timeout(_) => Timing::TimedOut,
            _ => Timing::Failed,
        };
        if timing == Timing::TimedOut {
            // Close the idle connections to this address too. A firewall may have silently dropped
            // all of them, and trying them one by one would cost a timeout each.
            self.pools.discard(address);
        }
        let reply = if body.was_read {
            Reply::Lost(error.to_string())
        } else if let Some(reason) = certificate::explain_refusal(&error) {
            Reply::Untrusted(reason)
        } else {
            Reply::NotSent(error.to_string())
        };
        Attempt { reply, timing }
    }

    fn look_up(&self, url: &Url) -> LookupResult {
        lookups::look_up(url)
    }

    fn start_lookup(&self, index: usize, url: &Url) -> io::Result<()> {
        self.lookups.start(index, url.clone())
    }

    fn take_finished_lookups(&self) -> Vec<FinishedLookup> {
        self.lookups.take_finished()
    }

    fn await_lookup(&self, timeout: Duration) {
        self.lookups.wait(timeout);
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

/// Reads and classifies a response. A response that does not look like one from the service, such
/// as the error page of a proxy, becomes `Reply::Lost`, because it does not tell whether the
/// service received the request.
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
        let digest = header(&response, ETAG.as_str()).and_then(digest_in);
        let leader = header(&response, "raft-leader").map(str::to_owned);
        // Ignore a missing or invalid `Raft-Time` header. The client can also get the cluster's
        // time from `/v1/ids`.
        let millis = header(&response, "raft-time").and_then(|millis| millis.parse().ok());
        let cluster_time =
            millis.filter(|&millis| millis <= MAX_ID_MILLIS).map(Duration::from_millis);
        return Ok(Reply::Success(Success { body, digest, leader, cluster_time }));
    }
    if content_type == Some(PROBLEM) {
        // A proxy may send errors with this content type (RFC 9457) too. If the body lacks the
        // service's fields, parsing fails, and the reply counts as lost.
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

/// Returns the hexadecimal digest in an `ETag` header, or `None` if there is no valid digest. This
/// ignores the prefix `W/` (RFC 9110, §8.8.3) and suffixes such as `-gzip`, which a proxy adds when
/// it compresses the answer.
fn digest_in(tag: &str) -> Option<String> {
    let tag = tag.trim_start_matches("W/").trim_matches('"');
    let digits = tag.split_once('-').map_or(tag, |(digits, _encoding)| digits);
    let is_hexadecimal = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_valid = is_hexadecimal && (1..=MAX_DIGEST_BYTES).contains(&digits.len());
    is_valid.then(|| digits.to_owned())
}
