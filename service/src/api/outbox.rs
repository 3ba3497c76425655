//! Bounds the memory of the responses that clients have not read yet.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::failure::{Code, Failure};

/// How many bytes all large responses may have. A still larger response is sent alone.
const CAPACITY_BYTES: u32 = 32 << 20;

/// A connection holds this much of a response by itself.
const CHUNK_BYTES: usize = 8 << 10;

/// For how long a response is safe from being dropped in favour of a later one.
const GRACE: Duration = Duration::from_secs(1);

/// Holds the large responses. If it is full, it drops the oldest ones, and their connections break. So clients that
/// never read can neither exhaust the memory nor keep it from others.
#[derive(Debug)]
pub(super) struct Outbox {
    room: Arc<Semaphore>,
    oldest_first: Mutex<VecDeque<(Instant, Weak<Buffer>)>>,
}

/// The body of a response. Watchers share it.
#[derive(Clone, Debug)]
pub(super) enum Content {
    Small(Bytes),
    Large { buffer: Arc<Buffer>, length: usize },
}

/// Is empty once the outbox has dropped the response.
type Buffer = Mutex<Option<Stored>>;

#[derive(Debug)]
pub(super) struct Stored {
    bytes: Box<[u8]>,
    _room: OwnedSemaphorePermit,
}

impl Outbox {
    pub(super) fn new() -> Self {
        let room = Arc::new(Semaphore::new(CAPACITY_BYTES as usize));
        Self { room, oldest_first: Mutex::default() }
    }

    pub(super) fn store(&self, bytes: Vec<u8>) -> Result<Content, Failure> {
        let length = bytes.len();
        if length <= CHUNK_BYTES {
            return Ok(Content::Small(bytes.into()));
        }
        let needed = u32::try_from(length).unwrap_or(u32::MAX).min(CAPACITY_BYTES);
        let mut oldest_first = self.oldest_first.lock();
        let room = loop {
            if let Ok(room) = Arc::clone(&self.room).try_acquire_many_owned(needed) {
                break room;
            }
            let oldest = oldest_first.front().filter(|(since, _)| since.elapsed() >= GRACE);
            let Some((_, oldest)) = oldest else {
                return Err(Failure::new(Code::Busy, "too many large responses are under way"));
            };
            if let Some(buffer) = oldest.upgrade() {
                *buffer.lock() = None;
            }
            oldest_first.pop_front();
        };
        if oldest_first.len() == oldest_first.capacity() {
            oldest_first.retain(|(_, buffer)| buffer.strong_count() > 0);
        }
        let buffer = Arc::new(Mutex::new(Some(Stored { bytes: bytes.into(), _room: room })));
        oldest_first.push_back((Instant::now(), Arc::downgrade(&buffer)));
        Ok(Content::Large { buffer, length })
    }
}

impl From<Content> for Body {
    fn from(content: Content) -> Self {
        match content {
            Content::Small(bytes) => Self::from(bytes),
            Content::Large { buffer, length } => Self::new(Chunks { buffer, length, sent: 0 }),
        }
    }
}

/// Copies a buffer piece by piece. A slice would keep the whole buffer alive.
struct Chunks {
    buffer: Arc<Buffer>,
    length: usize,
    sent: usize,
}

impl hyper::body::Body for Chunks {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.is_end_stream() {
            return Poll::Ready(None);
        }
        let end = self.length.min(self.sent + CHUNK_BYTES);
        let chunk = match &*self.buffer.lock() {
            Some(stored) => Ok(Bytes::copy_from_slice(&stored.bytes[self.sent..end])),
            None => Err(io::Error::other("the client has not read its response in time")),
        };
        self.sent = end;
        Poll::Ready(Some(chunk.map(Frame::data)))
    }

    fn is_end_stream(&self) -> bool {
        self.sent == self.length
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact((self.length - self.sent) as u64)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    async fn read(content: Content) -> Option<usize> {
        let collected = Body::from(content).collect().await.ok()?;
        Some(collected.to_bytes().len())
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_outbox_drops_the_oldest_response_after_its_grace() {
        let half = CAPACITY_BYTES as usize / 2;
        let outbox = Outbox::new();
        let oldest = outbox.store(vec![0; half]).unwrap();
        let second = outbox.store(vec![0; half]).unwrap();
        assert_eq!(outbox.store(vec![0; CHUNK_BYTES + 1]).unwrap_err().code, Code::Busy);
        assert!(outbox.store(vec![0; CHUNK_BYTES]).is_ok());

        tokio::time::advance(GRACE).await;
        let newest = outbox.store(vec![0; CHUNK_BYTES + 1]).unwrap();
        assert_eq!(read(oldest).await, None);
        assert_eq!(read(second).await, Some(half));
        assert_eq!(read(newest).await, Some(CHUNK_BYTES + 1));
        assert!(outbox.store(vec![0; 3 * half]).is_ok(), "read responses leave their room");
    }
}
