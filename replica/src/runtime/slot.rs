//! Passes one result to the caller that waits for it.

use std::mem;
use std::sync::Arc;
use std::task::{Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::machine::Outcome;

/// The place of a result. The result is `None` if the server has stopped.
#[derive(Debug)]
pub(crate) struct Slot(Mutex<State>);

#[derive(Debug)]
enum State {
    Empty(Option<Waker>),
    Filled(Option<Outcome>),
}

impl Slot {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(State::Empty(None))))
    }

    pub(super) fn fill(&self, result: Option<Outcome>) {
        let before = mem::replace(&mut *self.0.lock(), State::Filled(result));
        if let State::Empty(Some(waker)) = before {
            waker.wake();
        }
    }

    /// Takes the result, or registers the waker for it.
    pub(crate) fn poll(&self, waker: &Waker) -> Poll<Option<Outcome>> {
        match &mut *self.0.lock() {
            State::Filled(result) => Poll::Ready(result.take()),
            State::Empty(registered) => {
                *registered = Some(waker.clone());
                Poll::Pending
            }
        }
    }

    /// Blocks until there is a result, or until the timeout.
    pub(crate) fn wait(&self, timeout: Duration) -> Poll<Option<Outcome>> {
        if let State::Filled(result) = &mut *self.0.lock() {
            return Poll::Ready(result.take());
        }
        let (begun, waker) = (Instant::now(), Waker::from(Arc::new(Unpark(thread::current()))));
        loop {
            match (self.poll(&waker), timeout.checked_sub(begun.elapsed())) {
                (Poll::Pending, Some(left)) => thread::park_timeout(left),
                (result, _) => return result,
            }
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
