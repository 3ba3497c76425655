//! Wrappers for sockets and request bodies that report a connection's activity to the `Table`,
//! which enforces the timeouts and the memory limits.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};

use super::table::{Activity, ConnectionId, Lane, MAX_RESERVATION_BYTES, Table};

/// A request body that is larger than this counts as an *upload*. The server reads only a few
/// uploads at a time, and the others wait in a queue.
const MAX_SMALL_BODY_BYTES: usize = 16 << 10;

/// A handle to one connection's entry in the `Table`. It also holds the flags that the connection's
/// socket shares with the connection's requests.
#[derive(Debug)]
pub(super) struct Tracker {
    pub address: SocketAddr,
    table: Arc<Mutex<Table>>,
    id: ConnectionId,
    /// Whether a write has found the socket full since the last flush.
    is_blocked: AtomicBool,
    flushed: Notify,
    /// Whether the latest request has a body that has not been read to its end.
    has_unread_body: AtomicBool,
}

impl Tracker {
    /// Adds a connection to the table. To close the connection, the table drops `keep_open`.
    pub(super) fn new(
        table: Arc<Mutex<Table>>,
        address: SocketAddr,
        keep_open: oneshot::Sender<()>,
    ) -> Self {
        let id = table.lock().insert(address.ip(), keep_open, Instant::now());
        Self {
            address,
            table,
            id,
            is_blocked: AtomicBool::new(false),
            flushed: Notify::new(),
            has_unread_body: AtomicBool::new(false),
        }
    }

    pub(super) fn record(&self, activity: Activity) {
        let now = Instant::now();
        self.table.lock().record(self.id, activity, now);
    }

    pub(super) fn count_connections(&self) -> usize {
        self.table.lock().len()
    }

    pub(super) fn has_unread_body(&self) -> bool {
        self.has_unread_body.load(Ordering::Relaxed)
    }

    /// Waits until all earlier responses on this connection have been written to the socket.
    pub(super) async fn wait_until_flushed(&self) {
        while self.is_blocked.load(Ordering::Relaxed) {
            self.flushed.notified().await;
        }
    }

    /// Queues the upload of a large body. Returns a channel that disconnects once the server may
    /// read the body.
    fn queue_upload(&self, lane: Lane, bytes: usize) -> oneshot::Receiver<()> {
        let (hold, released) = oneshot::channel();
        self.table.lock().queue_upload(self.id, lane, bytes, hold, Instant::now());
        released
    }
}

impl Drop for Tracker {
    fn drop(&mut self) {
        self.table.lock().remove(self.id, Instant::now());
    }
}

/// A socket that reports its traffic to the table. TLS runs on top of this socket, so the reported
/// bytes include handshakes and incomplete TLS records.
pub(super) struct TrackedSocket {
    socket: TcpStream,
    tracker: Arc<Tracker>,
    /// Counts this socket against the connection limit until its file descriptor is really closed.
    /// That happens a moment after the table has removed the connection.
    _permit: OwnedSemaphorePermit,
}

impl TrackedSocket {
    pub(super) fn new(
        socket: TcpStream,
        tracker: Arc<Tracker>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        Self { socket, tracker, _permit: permit }
    }

    pub(super) fn untracked(&mut self) -> &mut TcpStream {
        &mut self.socket
    }
}

impl AsyncRead for TrackedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(cx, buffer))?;
        self.tracker.record(Activity::Received { bytes: buffer.filled().len() - before });
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TrackedSocket {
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
        let written = Pin::new(&mut self.socket).poll_write_vectored(cx, slices);
        if written.is_pending() {
            self.tracker.is_blocked.store(true, Ordering::Relaxed);
            self.tracker.record(Activity::WriteBlocked);
        }
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.tracker.is_blocked.swap(false, Ordering::Relaxed) {
            self.tracker.record(Activity::Flushed);
            self.tracker.flushed.notify_one();
        }
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

/// The body of a request. It tells the table when it has been read to its end. If the body is
/// large, reading it first waits for a turn in the queue of uploads.
///
/// The body joins that queue only when a handler starts to read it. A request that is rejected for
/// a bad token is never read, so it cannot delay other uploads.
pub(super) struct TrackedBody {
    body: Incoming,
    tracker: Arc<Tracker>,
    lane: Lane,
    progress: Progress,
}

enum Progress {
    /// The body is not known to be large.
    Small {
        received_bytes: usize,
    },
    Queued(oneshot::Receiver<()>),
    Uploading,
}

impl TrackedBody {
    pub(super) fn new(body: Incoming, lane: Lane, tracker: Arc<Tracker>) -> Self {
        let is_empty = body.is_end_stream();
        tracker.has_unread_body.store(!is_empty, Ordering::Relaxed);
        // If a body is still to come, report zero received bytes, which starts the timeout for
        // receiving the request. This matters for a pipelined request: its first bytes arrived
        // while the previous request was being handled, so they did not start the timeout.
        let activity =
            if is_empty { Activity::RequestComplete } else { Activity::Received { bytes: 0 } };
        tracker.record(activity);
        Self { body, tracker, lane, progress: Progress::Small { received_bytes: 0 } }
    }

    fn poll_queue(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Progress::Small { received_bytes } = self.progress
            && let Some(bytes) = self.upload_size(received_bytes)
        {
            self.progress = Progress::Queued(self.tracker.queue_upload(self.lane, bytes));
        }
        if let Progress::Queued(released) = &mut self.progress {
            // The table sends no message. It releases the upload by dropping the sender, so the
            // error is expected.
            let _ = ready!(Pin::new(released).poll(cx));
            self.progress = Progress::Uploading;
        }
        Poll::Ready(())
    }

    /// Returns the number of bytes to reserve for the body, or `None` if the body is not known to
    /// be large. A chunked body declares no length, so it counts as large only once more than
    /// `MAX_SMALL_BODY_BYTES` have arrived.
    fn upload_size(&self, received_bytes: usize) -> Option<usize> {
        match self.body.size_hint().exact() {
            Some(length) => {
                let length = usize::try_from(length).unwrap_or(usize::MAX);
                (length > MAX_SMALL_BODY_BYTES).then_some(length)
            }
            None => (received_bytes > MAX_SMALL_BODY_BYTES).then_some(MAX_RESERVATION_BYTES),
        }
    }
}

impl Body for TrackedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        ready!(self.poll_queue(cx));
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        match (&frame, &mut self.progress) {
            (Some(Ok(frame)), Progress::Small { received_bytes }) => {
                *received_bytes += frame.data_ref().map_or(0, Bytes::len);
            }
            (Some(_), _) => {}
            (None, _) => {
                self.tracker.has_unread_body.store(false, Ordering::Relaxed);
                self.tracker.record(Activity::RequestComplete);
            }
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        // Return `false` until `poll_frame` has returned `None`. Otherwise the handler could stop
        // polling after the last byte, and `poll_frame` would never tell the table that the request
        // is complete.
        !self.tracker.has_unread_body()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
