//! Serves one connection.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use axum::Router;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tower_service::Service;

use super::table::Activity;
use super::tracked::{TrackedBody, TrackedSocket, Tracker};
use crate::stop::Stop;

/// The size of a connection's buffers, and so the limit of a request's headers. hyper allows no smaller one.
const BUFFER_BYTES: usize = 8 << 10;

/// For how long a closing connection discards what the client still sends.
const LINGER: Duration = Duration::from_secs(2);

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
        let stream: Box<dyn Stream + '_> = match &self.tls {
            None => Box::new(socket),
            Some(tls) => {
                // The box keeps the large state of a handshake out of each connection's task.
                let handshake = Box::pin(tls.accept_with(socket, |session| {
                    session.set_buffer_limit(Some(BUFFER_BYTES));
                }));
                tokio::select! {
                    () = self.stop.requested() => return Ok(()),
                    stream = handshake => Box::new(stream?),
                }
            }
        };
        self.serve_requests(stream, tracker).await.map_err(io::Error::other)
    }

    async fn serve_requests(
        &self,
        stream: Box<dyn Stream + '_>,
        tracker: &Arc<Tracker>,
    ) -> hyper::Result<()> {
        let service = service_fn(|request: Request<Incoming>| {
            let request = request.map(|body| TrackedBody::new(body, Arc::clone(tracker)));
            let response = self.router.clone().call(request);
            let tracker = Arc::clone(tracker);
            async move {
                let response = response.await;
                tracker.record(Activity::Responded);
                response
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

/// Reads until the client closes its side.
async fn discard_input(socket: &mut TcpStream) -> io::Result<()> {
    poll_fn(|cx| {
        let mut bytes = [0; BUFFER_BYTES];
        loop {
            let mut buffer = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut *socket).poll_read(cx, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
    })
    .await
}
