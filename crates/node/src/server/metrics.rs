//! `--metrics`: serves `/metrics` and `/live` over HTTP.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use raft_cluster::Monitor;
use raft_cluster::prometheus::Collector;
use raft_cluster::prometheus::prometheus_client::encoding::prometheus_text;
use raft_cluster::prometheus::prometheus_client::registry::Registry;
use rustix::net::sockopt::set_ipv6_v6only;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::{self, Runtime};
use tokio::task::JoinSet;
use tokio::time;

use crate::threads::Reserved;

/// How many connections are open at once, so that HTTP clients cannot use up the file descriptors
/// of the server. Further connections wait.
const MAX_CONNECTIONS: usize = 16;

/// How many further connections may wait.
const BACKLOG: u32 = 128;

/// How long a connection may last. This equals the default scrape timeout of Prometheus.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The pause after `accept` has failed. Its cause, such as a lack of file descriptors, may last.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// An HTTP server with all that it needs. Its clients wait until [`serve`](Self::serve).
pub struct MetricsServer {
    listener: TcpListener,
    runtime: Runtime,
    thread: Reserved<()>,
}

impl MetricsServer {
    pub fn bind(address: SocketAddr) -> Result<Self> {
        let failed = || format!("cannot serve metrics on {address}");
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.with_context(failed)?;
        let listener = runtime.block_on(async { listen(address) }).with_context(failed)?;
        Ok(Self { listener, runtime, thread: Reserved::new("metrics")? })
    }

    /// Answers requests on a thread of its own, until the process ends.
    pub fn serve(self, monitor: Monitor) {
        let Self { listener, runtime, thread } = self;
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Collector::new(monitor)));
        thread.run(move || runtime.block_on(accept(listener, Arc::new(registry))));
    }
}

/// Listens as a server does: `[::]` includes IPv4, and also works on a machine without IPv6.
fn listen(mut address: SocketAddr) -> io::Result<TcpListener> {
    if address.ip().is_unspecified() && TcpSocket::new_v6().is_err() {
        address.set_ip(Ipv4Addr::UNSPECIFIED.into());
    }
    let socket = if address.is_ipv6() { TcpSocket::new_v6()? } else { TcpSocket::new_v4()? };
    if address.is_ipv6() {
        set_ipv6_v6only(&socket, false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

async fn accept(listener: TcpListener, registry: Arc<Registry>) {
    let mut connections = JoinSet::new();
    loop {
        if connections.len() == MAX_CONNECTIONS {
            // The error of a connection concerns only its client.
            connections.join_next().await;
        }
        match listener.accept().await {
            Ok((stream, _)) => {
                connections.spawn(time::timeout(TIMEOUT, answer(stream, Arc::clone(&registry))));
            }
            Err(_) => time::sleep(ACCEPT_BACKOFF).await,
        }
    }
}

/// Answers one request, and closes the connection, so that it does not occupy a slot while idle.
async fn answer(stream: TcpStream, registry: Arc<Registry>) -> hyper::Result<()> {
    let service = service_fn(|request| {
        let response = match request.uri().path() {
            "/metrics" => scrape(&registry),
            "/live" => empty_response(StatusCode::OK),
            _ => empty_response(StatusCode::NOT_FOUND),
        };
        async { Ok::<_, !>(response) }
    });
    http1::Builder::new()
        .keep_alive(false)
        .half_close(true) // clients such as `nc` close their side before they read the response
        .serve_connection(TokioIo::new(stream), service)
        .await
}

fn scrape(registry: &Registry) -> Response<String> {
    let mut text = String::new();
    if prometheus_text::encode(&mut text, registry).is_err() {
        return empty_response(StatusCode::INTERNAL_SERVER_ERROR);
    }
    let mut response = Response::new(text);
    let content_type = HeaderValue::from_static(prometheus_text::CONTENT_TYPE);
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

fn empty_response(status: StatusCode) -> Response<String> {
    let mut response = Response::new(String::new());
    *response.status_mut() = status;
    response
}
