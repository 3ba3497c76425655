//! Reads the parts of a request.

use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, Uri};
use http_body_util::BodyExt;
use percent_encoding::percent_decode_str;
use raft_replica::RequestId;
use tokio::time::timeout;

use super::watches::Watch;
use crate::digest::Digest;
use crate::failure::{Code, Failure};
use crate::format::{Format, RequestBody};

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

const MAX_BODY_BYTES: usize = 1 << 20;

/// How long a client may take to send a body. This is enough for 1 MiB at the minimum rate of
/// 16 KiB/s.
///
/// This crate's listener disconnects a stalled client much earlier. The timeout is still needed,
/// because an application can serve the API with an HTTP server of its own.
const BODY_TIMEOUT: Duration = Duration::from_secs(90);

/// How long a watch waits if the request has no `wait` parameter.
const DEFAULT_WAIT: Duration = Duration::from_secs(30);
const MAX_WAIT: Duration = Duration::from_secs(300);

/// Returns the request id from the `Idempotency-Key` header, if there is one. The id may be in
/// quotes, because the IETF draft for this header specifies quotes, and `/v1/ids` returns the id as
/// a JSON string.
pub(super) fn request_id(headers: &HeaderMap) -> Result<Option<RequestId>, Failure> {
    let mut keys = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(key) = keys.next() else {
        return Ok(None);
    };
    match key.to_str().map(|text| text.trim_matches('"').parse()) {
        Ok(Ok(id)) if keys.next().is_none() => Ok(Some(id)),
        _ => {
            let detail = "the Idempotency-Key must be one UUIDv7; POST /v1/ids returns one";
            Err(Failure::new(Code::InvalidId, detail))
        }
    }
}

/// Returns the parameters of a watch, or `None` for a plain query.
pub(super) fn watch(uri: &Uri) -> Result<Option<Watch>, Failure> {
    let Some(parameters) = uri.query() else {
        return Ok(None);
    };
    let mut unless = None;
    let mut wait = DEFAULT_WAIT;
    for parameter in parameters.split_terminator('&') {
        match parameter.split_once('=') {
            // A client has no digest to send before its first answer, so an empty `unless` means a
            // plain query.
            Some(("unless", "")) => {}
            Some(("unless", tag)) => unless = Some(parse_digest(tag)?),
            Some(("wait", seconds)) => wait = parse_wait(seconds)?,
            _ => return Err(malformed("the parameters are `unless=DIGEST` and `wait=SECONDS`")),
        }
    }
    Ok(unless.map(|unless| Watch { unless, wait }))
}

/// Parses an `ETag`, with or without its quotes. This also accepts the changes that a proxy makes
/// to the tag when it compresses an answer: nginx marks the tag as weak with `W/` (RFC 9110,
/// §8.8.3), and Apache appends `-gzip`.
fn parse_digest(tag: &str) -> Result<Digest, Failure> {
    let tag = percent_decode_str(tag).decode_utf8_lossy();
    let tag = tag.trim_start_matches("W/").trim_matches('"');
    let digits = tag.split_once('-').map_or(tag, |(digits, _encoding)| digits);
    Digest::from_hex(digits).ok_or_else(|| malformed("`unless` must be the ETag of an answer"))
}

fn parse_wait(seconds: &str) -> Result<Duration, Failure> {
    match seconds.parse().map(Duration::try_from_secs_f64) {
        Ok(Ok(wait)) => Ok(wait.min(MAX_WAIT)),
        _ => Err(malformed("`wait` must be a number of seconds")),
    }
}

/// Returns the body of a command or a query.
pub(super) async fn body(request: &mut Request) -> Result<RequestBody, Failure> {
    let format = format(request.headers())?;
    let bytes = take_body(request).await?;
    Ok(RequestBody { format, bytes: bytes.into_boxed_slice().into() })
}

/// Reads the whole body, and then replaces `request` with an empty request in order to drop the
/// headers. The headers point into a read buffer of the connection, and would keep that buffer
/// allocated for as long as the request waits.
pub(super) async fn take_body(request: &mut Request) -> Result<Vec<u8>, Failure> {
    let Ok(bytes) = timeout(BODY_TIMEOUT, read_body(request.body_mut())).await else {
        return Err(Failure::new(
            Code::Unavailable,
            "the request body arrived too slowly; try again",
        ));
    };
    let bytes = bytes?;
    *request = Request::default();
    Ok(bytes)
}

/// Returns the format that the `Content-Type` header names, which must be JSON or MessagePack.
///
/// Requiring one of these types also prevents cross-site request forgery, because a browser sends
/// them to another origin only if that origin consents in a CORS preflight.
fn format(headers: &HeaderMap) -> Result<Format, Failure> {
    let header = headers.get(CONTENT_TYPE).map_or(&[][..], |header| header.as_bytes());
    let media_type = header.split(|&byte| byte == b';').next().unwrap_or_default().trim_ascii();
    let is_named =
        |format: &Format| media_type.eq_ignore_ascii_case(format.media_type().as_bytes());
    Format::ALL.into_iter().find(is_named).ok_or_else(|| {
        let detail = "the Content-Type must be application/json or application/msgpack";
        Failure::new(Code::UnsupportedMediaType, detail)
    })
}

/// Reads a body of up to `MAX_BODY_BYTES`. Each piece is copied and dropped as soon as it arrives,
/// because a piece points into a read buffer of the connection. If the pieces were kept, even a
/// single byte would keep a whole buffer allocated.
async fn read_body(body: &mut Body) -> Result<Vec<u8>, Failure> {
    if body.size_hint().lower() > MAX_BODY_BYTES as u64 {
        return Err(too_large());
    }
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| malformed("the body is incomplete"))?;
        let Some(piece) = frame.data_ref() else {
            continue;
        };
        if bytes.len() + piece.len() > MAX_BODY_BYTES {
            return Err(too_large());
        }
        bytes.extend_from_slice(piece);
    }
    Ok(bytes)
}

fn too_large() -> Failure {
    Failure::new(Code::TooLarge, format_args!("a body may have up to {MAX_BODY_BYTES} bytes"))
}

fn malformed(detail: &str) -> Failure {
    Failure::new(Code::Malformed, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_that_a_proxy_has_changed_names_the_same_digest() {
        let digest = Digest::from_hex("c0ffee");
        for tag in [
            "c0ffee",
            "%22c0ffee%22",
            "W/%22c0ffee%22",
            "W%2F%22c0ffee%22",
            "W%2fc0ffee",
            "%22c0ffee-gzip%22",
        ] {
            assert_eq!(parse_digest(tag).ok(), digest, "{tag}");
        }
        assert!(parse_digest("W/").is_err());
    }
}
