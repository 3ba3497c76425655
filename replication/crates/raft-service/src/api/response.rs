//! Writes responses.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, ETAG, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use crate::digest::Digest;
use crate::failure::{Code, Failure};

pub(super) fn ok(media_type: &'static str, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

pub(super) fn tagged(digest: Digest, response: impl IntoResponse) -> Response {
    let mut tag = [b'"'; 18];
    tag[1..17].copy_from_slice(&digest.to_hex());
    ([(ETAG, &tag[..])], response).into_response()
}

/// Returns the milliseconds since 1970, as in a UUIDv7.
pub(super) fn unix_millis(time: SystemTime) -> HeaderValue {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX).into()
}

pub(super) fn failed(failure: &Failure) -> Response {
    problem(failure.code, &details(failure))
}

pub(super) fn failed_command(failure: &Failure) -> Response {
    let mut details = details(failure);
    details["this_attempt_applied"] = json!(failure.applied);
    problem(failure.code, &details)
}

/// Returns the body of an error response, in the "problem details" format of RFC 9457. The body has
/// no `type` member, and in that case §4.2.1 recommends the standard phrase of the HTTP status as
/// the `title`.
fn details(failure: &Failure) -> Value {
    let status = failure.code.status();
    json!({
        "title": status.canonical_reason(),
        "status": status.as_u16(),
        "code": failure.code.name(),
        "detail": failure.detail,
    })
}

fn problem(code: Code, details: &Value) -> Response {
    let mut response = ok("application/problem+json", details.to_string());
    *response.status_mut() = code.status();
    if code.status() == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}
