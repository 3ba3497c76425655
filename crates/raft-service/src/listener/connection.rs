//! Serves one connection.
//!
//! hyper's buffers are most of a connection's memory, and a client without a token must not hold thousands of them. A
//! connection is therefore passed to hyper only after the complete head of a request arrives. A crowded server also
//! closes a connection after each response that needs no token.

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

/// The API reads a body at this path only if the client may write.
const COMMAND_PATH: &str = "/v1/command";

/// The size of a connection's buffers, and so the limit of a request's headers. hyper allows no smaller one.
const BUFFER_BYTES: usize = 8 << 10;

/// The maximum number of headers in a request. This is also hyper's limit.
const MAX_HEADERS: usize = 100;

/// With more connections than this, a response that needs no token closes its connection.
const CROWD: usize = 2_048;

/// After this much silence, the kernel checks whether the client still exists. Nothing else ends an idle connection.
const KEEPALIVE_TIME: Duration = Duration::from_secs(60);

/// How many unsent bytes the kernel takes for a connection. It would otherwise take megabytes, which no limit of this
/// package counts, and which would hide from the server how fast the client reads.
#[cfg(target_os = "linux")]
const MAX_UNSENT_BYTES: u32 = 32 << 10;

/// For how long a closing connection discards what the client still sends.
const LINGER: Duration = Duration::from_secs(2);

/// How long a stopping server waits for the first request of a connection. That request may have arrived unnoticed, or
/// may wait for the handshake.
const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(500);

/// The state that all connections of a listener share.
pub(super) struct Protocol {
    pub tls: Option<Handshakes>,
    pub router: Router,
    pub metrics: Metrics,
    pub stop: Stop,
}

/// The plain text of a connection.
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
            // Any client can cause this, so it must not fill the log.
            tracing::debug!(%error, "a connection has failed");
        }
    }

    async fn exchange(&self, socket: TrackedSocket, tracker: &Arc<Tracker>) -> io::Result<()> {
        let too_late = async {
            self.stop.requested().await;
            Box::pin(sleep(FIRST_REQUEST_GRACE)).await;
        };
        // The boxes keep the state of each step out of the task, which is as large as its largest step.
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
        // Closing a socket with unread bytes resets it. A client that still sends its body would lose its error.
        let mut socket = stream.into_socket();
        tokio::select! {
            () = self.stop.requested() => {}
            _ = timeout(LINGER, discard_input(socket.untracked())) => {}
        }
        result.map_err(io::Error::other)
    }

    /// Returns the plain text of a connection, and the first bytes that were read from it.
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
            // The connection goes first, so that it reads a request that already arrived.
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
    // hyper may take a pipelined request while earlier responses are unsent, and it buffers any number of responses
    // without a body. It takes no further request while this one waits, so a connection holds at most one response.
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
    // After an unread body, hyper closes the connection without saying so. A proxy would send another client's request.
    if is_unwelcome || tracker.has_unread_body() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response)
}

/// Returns whether a POST can get this status without a valid token.
fn is_turned_away(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::UNAUTHORIZED
            | StatusCode::FORBIDDEN
            | StatusCode::NOT_FOUND
            | StatusCode::METHOD_NOT_ALLOWED
    )
}

/// Reads enough for hyper to accept or reject a request.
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
