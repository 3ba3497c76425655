//! `--metrics`: serves `/metrics` and `/live` over HTTP.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use oxhttp::model::header::{CONNECTION, CONTENT_TYPE};
use oxhttp::model::{Body, HeaderValue, Request, Response, StatusCode, Version};
use raft_cluster::Monitor;
use raft_cluster::prometheus::Collector;
use raft_cluster::prometheus::prometheus_client::encoding::prometheus_text;
use raft_cluster::prometheus::prometheus_client::registry::Registry;

/// How many HTTP connections are handled at once. Each takes a thread, and further connections
/// wait.
const MAX_CONNECTIONS: usize = 16;

/// How long an HTTP connection may be idle. This equals the default scrape timeout of Prometheus.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Starts an HTTP server, which runs until the process ends.
pub fn serve(address: SocketAddr, monitor: Monitor) -> Result<()> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Collector::new(monitor)));

    let http = oxhttp::Server::new(move |request| {
        let mut response = match request.uri().path() {
            "/metrics" => scrape(&registry),
            "/live" => empty_response(StatusCode::OK),
            _ => empty_response(StatusCode::NOT_FOUND),
        };
        close_afterwards(request, &mut response);
        response
    });
    http.with_max_concurrent_connections(MAX_CONNECTIONS)
        .with_global_timeout(TIMEOUT)
        .bind(address)
        .spawn()
        .with_context(|| format!("cannot serve metrics on {address}"))?;
    Ok(())
}

/// Ends the connection after this response. If it stayed idle until `TIMEOUT`, oxhttp would send an
/// unrequested 500, which Prometheus logs.
///
/// oxhttp obeys `Connection: close` in a request, but removes it from a response. The client
/// therefore learns of the end from the version, since HTTP/1.0 closes by default.
fn close_afterwards(request: &mut Request<Body>, response: &mut Response<Body>) {
    request.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    *response.version_mut() = Version::HTTP_10;
}

fn scrape(registry: &Registry) -> Response<Body> {
    let mut text = String::new();
    if prometheus_text::encode(&mut text, registry).is_err() {
        return empty_response(StatusCode::INTERNAL_SERVER_ERROR);
    }
    let mut response = Response::new(Body::from(text));
    let content_type = HeaderValue::from_static(prometheus_text::CONTENT_TYPE);
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

fn empty_response(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}
