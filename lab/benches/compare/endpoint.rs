//! The application's side of a server, which looks the same for all contenders.

use std::sync::Arc;

use anyhow::Result;
use crossbeam_channel::{Sender, bounded};
use parking_lot::Mutex;
use raft_cluster::Server;
use serde::{Deserialize, Serialize};

/// The first `senders` servers send to all others.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Layout {
    pub servers: usize,
    pub senders: usize,
    pub message_bytes: usize,
}

impl Layout {
    /// Returns the buffer that all messages of a baseline's server share. Its first byte identifies
    /// the sender.
    pub fn message_of(self, sender: usize) -> Vec<u8> {
        let mut message = vec![7; self.message_bytes];
        message[0] = sender as u8;
        message
    }
}

pub struct Endpoint {
    pub outbox: Outbox,
    pub inbox: Inbox,
    pub server: Option<Server>,
}

/// The outbox is shared so that a callback can respond.
pub type Outbox = Arc<Mutex<dyn Sink>>;

pub trait Sink: Send {
    /// Sends the message with the given number to all peers.
    fn send(&mut self, number: u64) -> Result<()>;

    /// Sends the messages that wait for a batch to fill.
    fn flush(&mut self) -> Result<()> {
        Ok(())
    }
}

impl<F: FnMut(u64) -> Result<()> + Send> Sink for F {
    fn send(&mut self, number: u64) -> Result<()> {
        self(number)
    }
}

pub struct Received {
    pub sender: usize,
    /// `None` for the baselines, because all their messages share one buffer.
    pub number: Option<u64>,
    pub bytes: usize,
}

impl Received {
    /// Describes a message that [`Layout::message_of`] has made.
    pub fn unnumbered(message: &[u8]) -> Self {
        Self { sender: message[0].into(), number: None, bytes: message.len() }
    }
}

/// Blocks until there is input, and passes each complete message in it to the handler.
type Poll = Box<dyn FnMut(&mut dyn FnMut(Received)) -> Result<()> + Send>;

/// Receives messages in the way that is the fastest for the contender.
pub enum Inbox {
    /// The application's thread handles the messages.
    Polled(Poll),
    /// The contender's own threads handle the messages, which saves a wake-up.
    #[cfg_attr(not(feature = "rivals"), expect(dead_code, reason = "only zenoh has callbacks"))]
    Callback(Callback),
}

impl Inbox {
    /// Wraps a function that blocks until it can return the next message.
    pub fn blocking(mut receive: impl FnMut() -> Result<Received> + Send + 'static) -> Self {
        Self::Polled(Box::new(move |handle| receive().map(handle)))
    }

    /// Prepares to pass the next `count` messages to `handle`, and returns a function that blocks
    /// until that is done.
    ///
    /// Call this before the first of those messages is sent, because a callback may run at once.
    pub fn expect(
        &mut self,
        count: u64,
        mut handle: impl FnMut(Received) + Send + 'static,
    ) -> Box<dyn FnOnce() + Send + '_> {
        match self {
            Self::Polled(poll) => Box::new(move || {
                let mut remaining = count;
                while remaining > 0 {
                    let mut count_and_handle = |received| {
                        remaining = remaining.checked_sub(1).expect("a message is expected");
                        handle(received);
                    };
                    poll(&mut count_and_handle).unwrap();
                }
            }),
            Self::Callback(_) if count == 0 => Box::new(|| {}),
            Self::Callback(callback) => {
                let (done, finished) = bounded(1);
                let handle = Box::new(handle);
                *callback.0.lock() = Some(Expectation { remaining: count, handle, done });
                Box::new(move || finished.recv().unwrap())
            }
        }
    }
}

/// Connects a contender's callback to the handler of the current measurement.
#[derive(Clone, Default)]
pub struct Callback(Arc<Mutex<Option<Expectation>>>);

#[cfg_attr(not(feature = "rivals"), expect(dead_code, reason = "only zenoh has callbacks"))]
struct Expectation {
    remaining: u64,
    handle: Box<dyn FnMut(Received) + Send>,
    done: Sender<()>,
}

#[cfg(feature = "rivals")]
impl Callback {
    pub fn call(&self, received: Received) {
        let mut slot = self.0.lock();
        let expectation = slot.as_mut().expect("a message is expected");
        (expectation.handle)(received);
        expectation.remaining -= 1;
        if let Some(Expectation { done, .. }) = slot.take_if(|it| it.remaining == 0) {
            // The thread that wakes up may need the lock at once, for its next expectation.
            drop(slot);
            done.send(()).unwrap();
        }
    }
}
