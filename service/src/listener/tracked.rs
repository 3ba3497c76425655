//! Tells the table what happens on a connection.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use super::table::{Activity, ConnectionId, Table};

/// A connection's entry in the table.
#[derive(Debug)]
pub(super) struct Tracker {
    table: Arc<Mutex<Table>>,
    id: ConnectionId,
}

impl Tracker {
    /// Adds a connection. The table drops `keep_open` when it wants that connection closed.
    pub(super) fn new(table: Arc<Mutex<Table>>, keep_open: oneshot::Sender<()>) -> Self {
        let id = table.lock().insert(keep_open, Instant::now());
        Self { table, id }
    }

    pub(super) fn record(&self, activity: Activity) {
        let now = Instant::now();
        self.table.lock().record(self.id, activity, now);
    }

    pub(super) fn count_connections(&self) -> usize {
        self.table.lock().len()
    }
}

impl Drop for Tracker {
    fn drop(&mut self) {
        self.table.lock().remove(self.id);
    }
}

/// A socket that reports its traffic. It lies below TLS, so handshakes and incomplete records count too.
pub(super) struct TrackedSocket<'a> {
    socket: &'a mut TcpStream,
    tracker: &'a Tracker,
    /// A write has blocked since the last flush.
    was_blocked: bool,
}

impl<'a> TrackedSocket<'a> {
    pub(super) fn new(socket: &'a mut TcpStream, tracker: &'a Tracker) -> Self {
        Self { socket, tracker, was_blocked: false }
    }
}

impl AsyncRead for TrackedSocket<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut *self.socket).poll_read(cx, buffer))?;
        self.tracker.record(Activity::Received { bytes: buffer.filled().len() - before });
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TrackedSocket<'_> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut *self.socket).poll_write_vectored(cx, slices);
        if written.is_pending() {
            self.was_blocked = true;
            self.tracker.record(Activity::WriteBlocked);
        }
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.was_blocked {
            self.was_blocked = false;
            self.tracker.record(Activity::Flushed);
        }
        Pin::new(&mut *self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.socket).poll_shutdown(cx)
    }
}

/// The body of a request, which reports its end.
pub(super) struct TrackedBody {
    body: Incoming,
    tracker: Arc<Tracker>,
}

impl TrackedBody {
    pub(super) fn new(body: Incoming, tracker: Arc<Tracker>) -> Self {
        if body.is_end_stream() {
            tracker.record(Activity::RequestComplete);
        }
        Self { body, tracker }
    }
}

impl Body for TrackedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if frame.is_none() {
            self.tracker.record(Activity::RequestComplete);
        }
        Poll::Ready(frame)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
