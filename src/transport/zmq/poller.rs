//! Waits for the descriptors of libzmq's sockets.
//!
//! libzmq has `zmq_poll` for this purpose, but the bundled build measures its timeout with the wall
//! clock. If the clock is set back by an hour, the wait lasts an hour longer. `clippy.toml`
//! therefore forbids `zmq_poll`.

use std::io;
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};

/// The maximum number of events that one wait returns, which is enough for all descriptors that a
/// poller watches. Any further events would be returned by the next wait.
const EVENTS_AT_ONCE: usize = 4;

/// Waits until descriptors become readable. It is edge-triggered, like the descriptors of libzmq.
pub(super) struct DescriptorPoller {
    poll: Poll,
    events: Events,
}

impl DescriptorPoller {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self { poll: Poll::new()?, events: Events::with_capacity(EVENTS_AT_ONCE) })
    }

    /// Reports the events of `descriptor` under this token, until the descriptor is closed.
    pub(super) fn watch(&self, descriptor: RawFd, token: Token) -> io::Result<()> {
        self.poll.registry().register(&mut SourceFd(&descriptor), token, Interest::READABLE)
    }

    /// Returns a waker, with which another thread causes an event with this token.
    pub(super) fn waker(&self, token: Token) -> io::Result<Waker> {
        Waker::new(self.poll.registry(), token)
    }

    /// Blocks until there are events, the timeout is over, or a signal arrives.
    pub(super) fn wait(&mut self, timeout: Option<Duration>) -> io::Result<&Events> {
        match self.poll.poll(&mut self.events, timeout) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => self.events.clear(),
            result => result?,
        }
        Ok(&self.events)
    }

    /// Blocks until there are events, or fails with `TimedOut` at the deadline.
    pub(super) fn wait_until(&mut self, deadline: Instant) -> io::Result<&Events> {
        loop {
            let left = deadline.checked_duration_since(Instant::now());
            let left = left.ok_or(io::ErrorKind::TimedOut)?;
            if !self.wait(Some(left))?.is_empty() {
                return Ok(&self.events);
            }
        }
    }
}
