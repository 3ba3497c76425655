//! Serves one connection.
//!
//! hyper's buffers are most of a connection's memory, and a client without a token must not hold thousands of them. So
//! hyper gets a connection only with the complete head of a request. A crowded server also closes a connection after
//! each response that needs no token.

use std::io::{self, Cursor};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, join, split};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tower_service::Service;

use super::table::Activity;
use super::tracked::{TrackedBody, TrackedSocket, Tracker};
use crate::stop::Stop;

/// The size of a connection's buffers, and so the limit of a request's headers. hyper allows no smaller one.
const BUFFER_BYTES: usize = 8 << 10;

/// How many headers a request may have. This is also hyper's limit.
const MAX_HEADERS: usize = 100;

/// With more connections than this, only those stay open that have made a successful POST.
const CROWD: usize = 2_048;

/// For how long a closing connection discards what the client still sends.
const LINGER: Duration = Duration::from_secs(2);

/// How long a stopping server waits for the first request of a connection. That request may have arrived unnoticed, or
/// may wait for the handshake.
const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(500);

/// What all connections of a listener share.
pub(super) struct Protocol {
    pub tls: Option<TlsAcceptor>,
    pub router: Router,
    pub stop: Stop,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Protocol {
    pub(super) async fn serve(&self, mut socket: TcpStream, tracker: Arc<Tracker>) {
        if let Err(error) = self.exchange(&mut socket, &tracker).await {
            // Any client can cause this, so it must not fill the log.
            tracing::debug!(%error, "a connection has failed");
        }
        // Closing a socket with unread bytes resets it. A client that still sends its body would lose its error.
        tokio::select! {
            () = self.stop.requested() => {}
            _ = timeout(LINGER, discard_input(&mut socket)) => {}
        }
    }

    async fn exchange(&self, socket: &mut TcpStream, tracker: &Arc<Tracker>) -> io::Result<()> {
        socket.set_nodelay(true)?;
        let socket = TrackedSocket::new(socket, tracker);
        let too_late = async {
            self.stop.requested().await;
            Box::pin(sleep(FIRST_REQUEST_GRACE)).await;
        };
        // The boxes keep the state of each step out of the task, which is as large as its largest step.
        let (stream, head) = tokio::select! {
            biased;
            opened = Box::pin(self.open(socket)) => opened?,
            () = too_late => return Ok(()),
        };
        let (reader, writer) = split(stream);
        let stream = join(Cursor::new(head).chain(reader), writer);
        Box::pin(self.serve_requests(stream, tracker)).await.map_err(io::Error::other)
    }

    /// Returns the plain text of a connection, and the first bytes that were read from it.
    async fn open<'a>(
        &self,
        socket: TrackedSocket<'a>,
    ) -> io::Result<(Box<dyn Stream + 'a>, Vec<u8>)> {
        let mut stream: Box<dyn Stream> = match &self.tls {
            None => Box::new(socket),
            Some(tls) => {
                let handshake = tls.accept_with(socket, |session| {
                    session.set_buffer_limit(Some(BUFFER_BYTES));
                });
                Box::new(Box::pin(handshake).await?)
            }
        };
        let head = read_head(&mut stream).await?;
        Ok((stream, head))
    }

    async fn serve_requests(
        &self,
        stream: impl Stream,
        tracker: &Arc<Tracker>,
    ) -> hyper::Result<()> {
        let service = service_fn(|request: Request<Incoming>| {
            let is_post = request.method() == Method::POST;
            let mut router = self.router.clone();
            let tracker = Arc::clone(tracker);
            async move {
                // The client's deadline must last until the handler runs. hyper may read a pipelined request while
                // the last response is unsent, and then never poll this future.
                let request = request.map(|body| TrackedBody::new(body, Arc::clone(&tracker)));
                let Ok(mut response) = router.call(request).await;
                tracker.record(Activity::Responded);
                let is_client = is_post && response.status().is_success();
                if !is_client && tracker.count_connections() > CROWD {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                io::Result::Ok(response)
            }
        });
        let mut connection = pin!(
            http1::Builder::new()
                .max_buf_size(BUFFER_BYTES)
                .serve_connection(TokioIo::new(stream), service)
        );
        tokio::select! {
            // The connection goes first, so that it reads a request that has arrived.
            biased;
            result = &mut connection => return result,
            () = self.stop.requested() => {}
        }
        connection.as_mut().graceful_shutdown();
        connection.await
    }
}

/// Reads until hyper has all that it needs to accept or to reject a request.
async fn read_head(stream: &mut impl Stream) -> io::Result<Vec<u8>> {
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
