//! Bounds the memory of the responses that clients have not read yet.
//!
//! When the budget is exhausted, the server refuses requests that would add another large response,
//! and lets the transfers in progress finish. It discards a stored response if it needs the memory
//! and the client has fallen behind the [minimum rate](min_rate).
//!
//! Commands need a stricter rule. The size of a command's response is unknown in advance, so every
//! command has to wait for space in the budget before it is proposed, even if its response turns
//! out to be small. Waiting makes sense if the network is the bottleneck, but a few slow readers
//! must not hold up all commands. Commands therefore wait only while the clients together read at
//! least [`BUSY_BYTES_PER_SECOND`]. If the clients read more slowly, the server discards the oldest
//! responses to make space.

use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use raft_replica::prometheus::prometheus_client::metrics::gauge::Gauge;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::failure::{Code, Failure};
use crate::min_rate::{self, MAX_LAG, MAX_PAUSE};

/// The budget is exhausted when the undelivered responses add up to this many bytes.
pub(super) const BUDGET_BYTES: usize = 32 << 20;

/// A single response is charged to the budget with at most this many bytes, even if it is larger.
/// Otherwise one client that slowly reads a huge response could exhaust the budget and keep out all
/// other clients.
const MAX_CHARGE_BYTES: usize = BUDGET_BYTES / 4;

/// Large responses are passed to the connection in chunks of this size. A response that fits into
/// one chunk is not charged to the budget, because every connection may buffer that much anyway.
const CHUNK_BYTES: usize = 8 << 10;

/// The network counts as busy while all clients together read at this rate or faster. It is a third
/// of a 100 Mbit/s link.
const BUSY_BYTES_PER_SECOND: u32 = 4 << 20;

/// How far the clients together may fall behind `BUSY_BYTES_PER_SECOND` before commands stop
/// waiting for space, and old responses are discarded instead.
const MAX_TOTAL_LAG: Duration = Duration::from_secs(2);

/// Holds the large responses of one path until their clients read them.
#[derive(Debug)]
pub(super) struct ResponseBudget {
    usage: Arc<Usage>,
    transfers: Mutex<Transfers>,
}

#[derive(Debug)]
struct Usage {
    bytes: AtomicUsize,
    /// The network counts as busy until this time, so commands wait for space until then. Every
    /// chunk that a client reads moves this time forward.
    busy_until: Mutex<Instant>,
    released: Notify,
    gauge: Gauge,
}

#[derive(Debug)]
struct Transfers {
    /// The stored responses, oldest first.
    buffers: Vec<Weak<Buffer>>,
    /// No stored response reaches its deadline before this time, so `drop_stalled` can skip its
    /// scan until then. The value stays valid between scans, because deadlines are only ever
    /// postponed.
    next_deadline: Instant,
}

/// The body of a response. Clones share the bytes, so an answer that goes to many watchers is
/// stored only once.
#[derive(Clone, Debug)]
pub(super) enum Content {
    Small(Bytes),
    Large { buffer: Arc<Buffer>, length: usize },
}

/// Holds a large response. It becomes `None` if the response is discarded to free memory, which
/// makes the transfer fail.
type Buffer = Mutex<Option<Stored>>;

#[derive(Debug)]
pub(super) struct Stored {
    bytes: Box<[u8]>,
    /// From this time on, the client counts as stalled, and the response may be discarded to free
    /// memory. Every chunk that the client reads postpones the deadline.
    deadline: Instant,
    usage: Arc<Usage>,
}

impl ResponseBudget {
    /// Creates an empty budget, which reports the total size of its stored responses in `gauge`.
    pub(super) fn new(gauge: Gauge) -> Self {
        let usage = Usage {
            bytes: AtomicUsize::new(0),
            busy_until: Mutex::new(Instant::now()),
            released: Notify::new(),
            gauge,
        };
        let transfers = Transfers { buffers: Vec::new(), next_deadline: Instant::now() };
        Self { usage: Arc::new(usage), transfers: Mutex::new(transfers) }
    }

    /// Stores a response even if the budget is exhausted. Use this for a response that cannot be
    /// computed again, such as the response to a command. The caller must await
    /// [`wait_for_space`](Self::wait_for_space) before it starts the work that produces the
    /// response.
    pub(super) fn store(&self, bytes: Vec<u8>) -> Content {
        let length = bytes.len();
        if length <= CHUNK_BYTES {
            return Content::Small(bytes.into());
        }
        if self.usage.bytes.load(Ordering::Acquire) < BUDGET_BYTES / 2 {
            // Less than half of the budget is in use, so the clients have kept up so far. Give them
            // the full `MAX_TOTAL_LAG` before they can count as slow.
            self.usage.credit(MAX_TOTAL_LAG);
        }
        let stored = Stored::new(bytes, Arc::clone(&self.usage));
        let buffer = Arc::new(Mutex::new(Some(stored)));
        let buffers = &mut self.transfers.lock().buffers;
        if buffers.len() == buffers.capacity() {
            buffers.retain(|buffer| buffer.strong_count() > 0);
        }
        buffers.push(Arc::downgrade(&buffer));
        Content::Large { buffer, length }
    }

    /// Stores a response. Fails if the response is large and the budget is exhausted.
    pub(super) fn try_store(&self, bytes: Vec<u8>) -> Result<Content, Failure> {
        if bytes.len() > CHUNK_BYTES && !self.find_space() {
            return Err(Failure::new(Code::Busy, "too many large responses are being sent"));
        }
        Ok(self.store(bytes))
    }

    /// Waits until the budget has space. The wait lasts only as long as the network counts as busy.
    /// If there is still no space after that, this makes space by discarding the oldest responses.
    pub(super) async fn wait_for_space(&self) {
        while self.usage.is_exhausted() {
            // Create the notification future before checking for space. Otherwise a response could
            // be released between the check and the wait, and this task would miss the wake-up.
            let released = pin!(self.usage.released.notified());
            if self.find_space() {
                return;
            }
            let busy_until = *self.usage.busy_until.lock();
            if busy_until <= Instant::now() {
                return self.drop_oldest();
            }
            tokio::select! {
                () = released => {}
                () = sleep_until(busy_until) => {}
            }
        }
    }

    /// Discards responses, oldest first, until the budget has space.
    fn drop_oldest(&self) {
        let transfers = self.transfers.lock();
        for buffer in transfers.buffers.iter().filter_map(Weak::upgrade) {
            if !self.usage.is_exhausted() {
                return;
            }
            *buffer.lock() = None;
        }
    }

    /// Drops the responses of stalled clients if the budget is exhausted. Returns whether there is
    /// space afterwards.
    fn find_space(&self) -> bool {
        if self.usage.is_exhausted() {
            self.transfers.lock().drop_stalled(Instant::now());
        }
        !self.usage.is_exhausted()
    }
}

impl Usage {
    fn is_exhausted(&self) -> bool {
        self.bytes.load(Ordering::Acquire) >= BUDGET_BYTES
    }

    /// Counts the network as busy for this much longer.
    fn credit(&self, time: Duration) {
        let now = Instant::now();
        let mut busy_until = self.busy_until.lock();
        let credited = now.max(*busy_until) + time;
        *busy_until = credited.min(now + MAX_TOTAL_LAG);
    }
}

impl Transfers {
    fn drop_stalled(&mut self, now: Instant) {
        if now < self.next_deadline {
            return;
        }
        self.next_deadline = now + MAX_LAG;
        for buffer in self.buffers.iter().filter_map(Weak::upgrade) {
            let mut buffer = buffer.lock();
            match &*buffer {
                Some(stored) if stored.deadline > now => {
                    self.next_deadline = self.next_deadline.min(stored.deadline);
                }
                _ => *buffer = None,
            }
        }
    }
}

impl Stored {
    fn new(bytes: Vec<u8>, usage: Arc<Usage>) -> Self {
        let stored = Self { bytes: bytes.into(), deadline: Instant::now() + MAX_LAG, usage };
        stored.usage.bytes.fetch_add(stored.charge(), Ordering::AcqRel);
        stored.usage.gauge.inc_by(stored.bytes.len() as i64);
        stored
    }

    fn charge(&self) -> usize {
        self.bytes.len().min(MAX_CHARGE_BYTES)
    }

    /// Returns a copy of the next chunk. The connection asks for a chunk when it has space to send
    /// more, which shows that the client is reading. So this also postpones the response's
    /// deadline, and counts the network as busy for longer.
    ///
    /// The chunk is a copy because a shared slice would keep the whole response in memory even
    /// after the response is discarded.
    fn read(&mut self, start: usize, end: usize) -> Bytes {
        let credited = self.deadline + min_rate::time_for(end - start);
        self.deadline = credited.min(Instant::now() + MAX_PAUSE);
        self.usage.credit(Duration::from_secs((end - start) as u64) / BUSY_BYTES_PER_SECOND);
        Bytes::copy_from_slice(&self.bytes[start..end])
    }
}

impl Drop for Stored {
    fn drop(&mut self) {
        self.usage.bytes.fetch_sub(self.charge(), Ordering::AcqRel);
        self.usage.gauge.dec_by(self.bytes.len() as i64);
        self.usage.released.notify_waiters();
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

/// Hands a response to its connection as fast as the client reads it.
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
        let chunk = match &mut *self.buffer.lock() {
            Some(stored) => Ok(stored.read(self.sent, end)),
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
    use tokio::time::sleep;

    use super::*;

    const LARGE: usize = CHUNK_BYTES + 1;

    /// Returns a budget, and the four responses that exhaust it.
    fn exhausted_budget() -> (Arc<ResponseBudget>, [Content; 4]) {
        let budget = Arc::new(ResponseBudget::new(Gauge::default()));
        let responses = [(); 4].map(|()| budget.store(vec![0; MAX_CHARGE_BYTES]));
        (budget, responses)
    }

    /// Reads a response with a pause after each chunk. Returns whether all of it arrived.
    async fn read(content: Content, pause: Duration) -> bool {
        let mut body = Body::from(content);
        while let Some(chunk) = body.frame().await {
            if chunk.is_err() {
                return false;
            }
            sleep(pause).await;
        }
        true
    }

    /// Stores a large answer, after checking each second whether the budget has space.
    async fn store_answer(budget: &ResponseBudget) -> Content {
        while !budget.find_space() {
            sleep(Duration::from_secs(1)).await;
        }
        budget.try_store(vec![0; MAX_CHARGE_BYTES]).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn an_exhausted_budget_refuses_only_large_responses_that_can_be_computed_again() {
        let (budget, _responses) = exhausted_budget();
        assert_eq!(budget.try_store(vec![0; LARGE]).unwrap_err().code, Code::Busy);
        assert!(budget.try_store(vec![0; CHUNK_BYTES]).is_ok());
        assert!(read(budget.store(vec![0; LARGE]), Duration::ZERO).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiter_continues_as_soon_as_a_response_is_delivered() {
        let (budget, [first, _second, _third, _fourth]) = exhausted_budget();
        let begun = Instant::now();
        tokio::spawn(read(first, Duration::from_millis(1)));
        budget.wait_for_space().await;
        let chunks = MAX_CHARGE_BYTES / CHUNK_BYTES;
        assert_eq!(begun.elapsed().as_millis(), chunks as u128);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_readers_delay_commands_only_once_and_lose_the_oldest_responses() {
        let (budget, responses) = exhausted_budget();
        let pause = min_rate::time_for(CHUNK_BYTES) / 2;
        let [oldest, _, _, _] = responses.map(|response| tokio::spawn(read(response, pause)));
        let begun = Instant::now();
        let mut newest = None;
        for _ in 0..10 {
            budget.wait_for_space().await;
            let response = budget.store(vec![0; MAX_CHARGE_BYTES]);
            newest = Some(tokio::spawn(read(response, pause)));
        }
        assert!(begun.elapsed() < MAX_TOTAL_LAG + pause, "{:?}", begun.elapsed());
        assert!(!oldest.await.unwrap());
        assert!(newest.unwrap().await.unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn only_clients_below_the_minimum_rate_lose_their_answers_to_new_ones() {
        let (budget, [steady, fast, slow, stalled]) = exhausted_budget();
        let slowest_pause = min_rate::time_for(CHUNK_BYTES);
        let steady = tokio::spawn(read(steady, slowest_pause));
        let fast = tokio::spawn(read(fast, slowest_pause / 2));
        let slow = tokio::spawn(read(slow, slowest_pause * 2));

        let begun = Instant::now();
        let mut unread = vec![store_answer(&budget).await];
        assert_eq!(begun.elapsed(), MAX_LAG);
        assert!(!read(stalled, Duration::ZERO).await);

        // New responses, which are never read, keep the budget exhausted.
        while !steady.is_finished() {
            unread.push(store_answer(&budget).await);
        }
        assert!(steady.await.unwrap());
        assert!(fast.await.unwrap());
        assert!(!slow.await.unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_is_ahead_of_the_minimum_rate_may_pause_for_a_minute() {
        let (budget, responses) = exhausted_budget();
        let mut bodies = responses.map(Body::from);
        for body in &mut bodies {
            for _ in 0..MAX_CHARGE_BYTES / CHUNK_BYTES / 2 {
                body.frame().await.unwrap().unwrap();
            }
        }
        let begun = Instant::now();
        store_answer(&budget).await;
        assert_eq!(begun.elapsed(), MAX_PAUSE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_client_keeps_its_response_while_the_memory_is_not_needed() {
        let budget = ResponseBudget::new(Gauge::default());
        let stalled = budget.store(vec![0; LARGE]);
        sleep(2 * MAX_LAG).await;
        budget.try_store(vec![0; LARGE]).unwrap();
        assert!(read(stalled, Duration::ZERO).await);
    }

    #[tokio::test(start_paused = true)]
    async fn one_huge_response_does_not_exhaust_the_budget() {
        let gauge = Gauge::default();
        let budget = ResponseBudget::new(gauge.clone());
        let huge = budget.store(vec![0; 2 * BUDGET_BYTES]);
        assert!(budget.try_store(vec![0; LARGE]).is_ok());
        assert_eq!(gauge.get(), 2 * BUDGET_BYTES as i64);
        drop(huge);
        assert_eq!(gauge.get(), 0);
    }
}
