//! Serves one connection.
//!
//! hyper's buffers account for most of a connection's memory, so unauthenticated clients must not
//! be able to make the server keep thousands of these buffers. Two rules prevent that. First, a
//! connection is passed to hyper only after the complete head (request line and headers) of its
//! first request has arrived. Second, a server with many open connections closes a connection after
//! any response that the client could have obtained without a token.

use std::io::{self, Cursor};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::response::Response;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, join, split};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;
use tower_service::Service;

use super::ClientAddress;
use super::half_close::HalfClose;
use super::handshake::Handshakes;
use super::table::{Activity, Lane, Recipient};
use super::tracked::{TrackedBody, TrackedSocket, Tracker};
use crate::metrics::Metrics;
use crate::stop::Stop;

/// The path for commands. Large bodies for this path have their own upload queue, `Lane::Commands`.
/// Read-only clients cannot fill that queue, because the API checks for write permission before it
/// reads the body.
const COMMAND_PATH: &str = "/v1/command";

/// The size of hyper's buffers for a connection, which also limits the total size of a request's
/// headers. This is the smallest size that hyper allows.
const BUFFER_BYTES: usize = 8 << 10;

/// The maximum number of headers in a request. This is also hyper's limit.
const MAX_HEADERS: usize = 100;

/// While more than this many connections are open, the server closes a connection after any
/// response that the client could have obtained without a token.
const CROWD: usize = 2_048;

/// How long a connection may be silent before the kernel sends TCP keepalives. Idle connections
/// have no timeout, so these are how the server notices a client that has vanished.
const KEEPALIVE_TIME: Duration = Duration::from_secs(60);

/// The maximum number of unsent bytes that the kernel buffers for a connection
/// (`TCP_NOTSENT_LOWAT`). By default, the kernel buffers megabytes. That memory would escape this
/// crate's limits, and writes would succeed immediately, so the server could not tell how fast the
/// client reads.
#[cfg(target_os = "linux")]
const MAX_UNSENT_BYTES: u32 = 32 << 10;

/// How long the server keeps reading and discarding a client's input before it closes the socket.
/// This avoids a TCP reset, which could make the client lose the last response.
const LINGER: Duration = Duration::from_secs(2);

/// How long a stopping server waits for the first request on a new connection. The client may
/// already have sent a request that the server has not read yet, or may be waiting for the TLS
/// handshake to finish.
const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(500);

/// The state that all connections of a listener share.
pub(super) struct Protocol {
    pub tls: Option<Handshakes>,
    pub router: Router,
    pub metrics: Metrics,
    pub stop: Stop,
}

/// The unencrypted byte stream of a connection: either the socket itself, or a TLS session on top
/// of the socket.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {
    fn into_socket(self: Box<Self>) -> TrackedSocket;
}

impl Stream for TrackedSocket {
    fn into_socket(self: Box<Self>) -> TrackedSocket {
        *self
    }
}

impl Stream for TlsStream<TrackedSocket> {
    fn into_socket(self: Box<Self>) -> TrackedSocket {
        let (socket, _session) = self.into_inner();
        socket
    }
}

impl Protocol {
    pub(super) async fn serve(&self, socket: TrackedSocket, tracker: &Arc<Tracker>) {
        if let Err(error) = self.exchange(socket, tracker).await {
            // Log at debug level, because any client can make its connection fail and could
            // otherwise flood the log.
            tracing::debug!(%error, "a connection has failed");
        }
    }

    async fn exchange(&self, socket: TrackedSocket, tracker: &Arc<Tracker>) -> io::Result<()> {
        let too_late = async {
            self.stop.requested().await;
            Box::pin(sleep(FIRST_REQUEST_GRACE)).await;
        };
        // Box the future of each step, so that its memory is allocated only while that step runs.
        // Otherwise the task of every connection would always be as large as the largest of these
        // futures.
        let (mut stream, head) = tokio::select! {
            biased;
            opened = Box::pin(self.open(socket)) => opened?,
            () = too_late => return Ok(()),
        };
        let result = {
            let (reader, writer) = split(&mut stream);
            let replayed = Cursor::new(head).chain(reader);
            Box::pin(self.serve_requests(replayed, writer, tracker)).await
        };
        // Discard the client's remaining input before closing, because closing a socket with unread
        // bytes resets the connection. A client that is still sending the body of a rejected
        // request would see the reset instead of the error response.
        let mut socket = stream.into_socket();
        tokio::select! {
            () = self.stop.requested() => {}
            _ = timeout(LINGER, discard_input(socket.untracked())) => {}
        }
        result.map_err(io::Error::other)
    }

    /// Performs the TLS handshake, if TLS is enabled, and reads the head of the first request.
    /// Returns the unencrypted stream, and the bytes that were already read from it.
    async fn open(&self, mut socket: TrackedSocket) -> io::Result<(Box<dyn Stream>, Vec<u8>)> {
        configure(socket.untracked())?;
        let mut stream: Box<dyn Stream> = match &self.tls {
            None => Box::new(socket),
            Some(tls) => Box::new(Box::pin(tls.accept(socket, &self.metrics)).await?),
        };
        let head = read_head(&mut stream).await?;
        Ok((stream, head))
    }

    async fn serve_requests(
        &self,
        reader: impl AsyncRead + Unpin,
        writer: impl AsyncWrite + Unpin,
        tracker: &Arc<Tracker>,
    ) -> hyper::Result<()> {
        let half_close = HalfClose::default();
        let stream = join(half_close.wrap(reader), writer);
        let service = service_fn(|request| {
            half_close.record(&request);
            respond(self.router.clone(), request, tracker)
        });
        let mut connection = pin!(
            http1::Builder::new()
                .max_buf_size(BUFFER_BYTES)
                .serve_connection(TokioIo::new(stream), service)
        );
        tokio::select! {
            // Poll the connection first, so that hyper reads a request that has already arrived
            // before the shutdown begins.
            biased;
            result = &mut connection => return result,
            () = self.stop.requested() => {}
            () = half_close.happened() => {}
        }
        connection.as_mut().graceful_shutdown();
        connection.await
    }
}

fn configure(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let socket = SockRef::from(socket);
    #[cfg(target_os = "linux")]
    socket.set_tcp_notsent_lowat(MAX_UNSENT_BYTES)?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_TIME))
}

async fn respond(
    mut router: Router,
    request: Request<Incoming>,
    tracker: &Arc<Tracker>,
) -> io::Result<Response> {
    // Do not handle this request until the socket has accepted all earlier responses. hyper may
    // start on a pipelined request while earlier responses are still unsent, and it buffers any
    // number of responses that have no body. A client that never reads could use that to exhaust
    // the server's memory. While we wait here, hyper starts no further request, so each connection
    // holds at most one unsent response.
    tracker.wait_until_flushed().await;

    let is_post = request.method() == Method::POST;
    let lane = if request.uri().path() == COMMAND_PATH { Lane::Commands } else { Lane::Others };
    let mut request = request.map(|body| TrackedBody::new(body, lane, Arc::clone(tracker)));
    request.extensions_mut().insert(ClientAddress(tracker.address));
    let Ok(mut response) = router.call(request).await;
    let is_caller = is_post && !is_turned_away(response.status());
    let recipient = if is_caller { Recipient::Caller } else { Recipient::Anyone };
    tracker.record(Activity::Responded(recipient));

    let is_unwelcome = !is_caller && tracker.count_connections() > CROWD;
    // If the handler left the request's body unread, hyper closes the connection without announcing
    // that in the response. Add the header, or a proxy might reuse the closing connection for
    // another client's request.
    if is_unwelcome || tracker.has_unread_body() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response)
}

/// Returns whether a POST to the API without a valid token can result in this status. Any other
/// status shows that the client has passed the token check, or that the route requires no token, as
/// is the case for user-defined routes.
fn is_turned_away(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::UNAUTHORIZED
            | StatusCode::FORBIDDEN
            | StatusCode::NOT_FOUND
            | StatusCode::METHOD_NOT_ALLOWED
    )
}

/// Reads until the head of the request is complete, is malformed, or exceeds hyper's buffer, or
/// until the input ends. In each case, hyper can accept or reject the request without waiting for
/// more bytes.
async fn read_head(stream: &mut Box<dyn Stream>) -> io::Result<Vec<u8>> {
    let mut head = Vec::with_capacity(512);
    while head.len() < BUFFER_BYTES && is_incomplete(&head) {
        if stream.read_buf(&mut head).await? == 0 {
            break;
        }
    }
    Ok(head)
}

fn is_incomplete(head: &[u8]) -> bool {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    httparse::Request::new(&mut headers).parse(head) == Ok(httparse::Status::Partial)
}

/// Reads until the client closes its side.
async fn discard_input(socket: &mut TcpStream) -> io::Result<()> {
    let mut bytes = vec![0; 1 << 10];
    while socket.read(&mut bytes).await? > 0 {}
    Ok(())
}
