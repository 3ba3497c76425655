//! Lets a health checker close its sending side before it reads the response.
//!
//! hyper abandons a request when the input ends, which is how a watch learns that its client left. Its option
//! `half_close` would turn that off for the whole connection, so this module does it for single requests.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use hyper::Request;
use hyper::body::{Body, Incoming};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::Notify;

/// Hides the end of a connection's input after a request that only reads, such as a `GET`.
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

    /// Waits until the end of the input was hidden. The caller must then shut the connection down, since the reader
    /// stays pending.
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
            // A TLS client may omit its `close_notify`.
            Err(error) => error.kind() == ErrorKind::UnexpectedEof,
        };
        if has_ended && self.half_close.is_allowed.load(Ordering::Relaxed) {
            self.half_close.happened.notify_one();
            return Poll::Pending;
        }
        Poll::Ready(result)
    }
}
