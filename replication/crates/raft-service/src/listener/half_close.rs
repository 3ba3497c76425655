//! Lets a health checker close its sending side before it reads the response.
//!
//! By default, hyper cancels the current request when the client closes its sending side. Watches,
//! which are long-polling queries, rely on this to notice that their client has left. hyper's
//! option `half_close` would disable the cancellation for all requests of a connection, so this
//! module disables it only for individual requests.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use hyper::Request;
use hyper::body::{Body, Incoming};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::Notify;

/// Hides the end of a connection's input from hyper if the latest request has no body and a
/// read-only method, such as `GET`. As a result, hyper still sends the response to that request.
#[derive(Default)]
pub(super) struct HalfClose {
    is_allowed: AtomicBool,
    happened: Notify,
}

pub(super) struct Reader<'a, R> {
    input: R,
    half_close: &'a HalfClose,
}

impl HalfClose {
    pub(super) fn wrap<R>(&self, input: R) -> Reader<'_, R> {
        Reader { input, half_close: self }
    }

    pub(super) fn record(&self, request: &Request<Incoming>) {
        let is_allowed = request.method().is_safe() && request.body().is_end_stream();
        self.is_allowed.store(is_allowed, Ordering::Relaxed);
    }

    /// Waits until the client has closed its sending side and the `Reader` has hidden that from
    /// hyper. The caller must then shut the connection down, because hyper would otherwise wait for
    /// more input forever.
    pub(super) async fn happened(&self) {
        self.happened.notified().await;
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Reader<'_, R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let result = ready!(Pin::new(&mut self.input).poll_read(cx, buffer));
        let has_ended = match &result {
            Ok(()) => buffer.filled().len() == before,
            // rustls returns this error if the client closes its side without sending the TLS
            // `close_notify` alert.
            Err(error) => error.kind() == ErrorKind::UnexpectedEof,
        };
        if has_ended && self.half_close.is_allowed.load(Ordering::Relaxed) {
            self.half_close.happened.notify_one();
            return Poll::Pending;
        }
        Poll::Ready(result)
    }
}
