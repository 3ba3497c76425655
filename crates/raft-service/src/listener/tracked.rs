//! Tells the table what happens on a connection.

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

/// A larger body is an upload, which must wait in a queue.
const MAX_SMALL_BODY_BYTES: usize = 16 << 10;

/// A connection's entry in the table, and what its socket and its requests must know about each other.
#[derive(Debug)]
pub(super) struct Tracker {
    pub address: SocketAddr,
    table: Arc<Mutex<Table>>,
    id: ConnectionId,
    /// A write blocked since the last flush.
    is_blocked: AtomicBool,
    flushed: Notify,
    /// The body of the latest request was not read to its end.
    has_unread_body: AtomicBool,
}

impl Tracker {
    /// Adds a connection. The table drops `keep_open` when it wants that connection closed.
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

    /// Waits until the socket accepts all earlier responses.
    pub(super) async fn wait_until_flushed(&self) {
        while self.is_blocked.load(Ordering::Relaxed) {
            self.flushed.notified().await;
        }
    }

    /// Returns a channel that disconnects when the upload may proceed.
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

/// A socket that reports its traffic. It lies below TLS, so handshakes and incomplete records count too.
pub(super) struct TrackedSocket {
    socket: TcpStream,
    tracker: Arc<Tracker>,
    /// Counts the file descriptor, which closes a moment after the table drops the connection.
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

/// The body of a request. It reports its end, and waits in the queue of uploads if it is large.
///
/// Only reading queues an upload, so a request that is refused for its token delays no other.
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
        // A pipelined request arrived during an earlier one, so its deadline is not running yet.
        let activity =
            if is_empty { Activity::RequestComplete } else { Activity::Received { bytes: 0 } };
        tracker.record(activity);
        Self { body, tracker, lane, progress: Progress::Small { received_bytes: 0 } }
    }

    fn poll_queue(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Progress::Small { received_bytes } = self.progress {
            if let Some(bytes) = self.upload_size(received_bytes) {
                self.progress = Progress::Queued(self.tracker.queue_upload(self.lane, bytes));
            }
        }
        if let Progress::Queued(released) = &mut self.progress {
            // The channel carries no message, and only disconnects.
            let _ = ready!(Pin::new(released).poll(cx));
            self.progress = Progress::Uploading;
        }
        Poll::Ready(())
    }

    /// Returns the expected size of the body if it is large. A body in chunks shows that only while it arrives.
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
        // A reader that stopped at the last byte would skip the report of the end.
        !self.tracker.has_unread_body()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
