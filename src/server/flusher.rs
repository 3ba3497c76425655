//! The caller's side of `Server::flush`.

use std::process;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::id::Pid;
use crate::threads::flush::{FinalLosses, FlushError, FlushRequest};
use crate::threads::request::Request;

/// Passes flushes to the output thread.
#[derive(Debug)]
pub(crate) struct Flusher {
    requests: Sender<Request>,
    final_losses: Arc<FinalLosses>,
    /// The OS id of the process that runs the server's threads.
    process: u32,
}

/// A flush that has begun. Beginning and waiting are separate steps, so that the simulation can run
/// the server in between.
pub(crate) struct PendingFlush {
    pid: Pid,
    result: Receiver<Result<(), FlushError>>,
    final_losses: Arc<FinalLosses>,
}

impl Flusher {
    pub(super) fn new(requests: Sender<Request>, final_losses: Arc<FinalLosses>) -> Self {
        Self { requests, final_losses, process: process::id() }
    }

    pub(super) fn flush(&self, pid: Pid, timeout: Duration) -> Result<(), FlushError> {
        // A forked child lacks the output thread, and would wait for it for ever.
        if process::id() != self.process {
            return Err(FlushError::Forked { pid });
        }
        self.begin(pid, timeout).wait()
    }

    pub(crate) fn begin(&self, pid: Pid, timeout: Duration) -> PendingFlush {
        let (sender, result) = bounded(1);
        // If the output thread has exited, this drops the request, which `wait` notices.
        let _ = self.requests.send(Request::Flush(FlushRequest { pid, timeout, result: sender }));
        PendingFlush { pid, result, final_losses: Arc::clone(&self.final_losses) }
    }
}

impl PendingFlush {
    /// Blocks until the output thread, which also keeps the deadline, answers or exits.
    pub(crate) fn wait(&self) -> Result<(), FlushError> {
        self.result.recv().unwrap_or_else(|_| self.final_losses.result(self.pid))
    }
}

#[cfg(test)]
impl PendingFlush {
    /// Returns whether [`wait`](Self::wait) would return at once.
    pub(crate) fn is_ready(&self) -> bool {
        let mut select = crossbeam_channel::Select::new();
        select.recv(&self.result);
        select.try_ready().is_ok()
    }

    pub(crate) fn poll(&self) -> Option<Result<(), FlushError>> {
        self.is_ready().then(|| self.wait())
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::unbounded;
    use harness::within_bound;

    use super::*;
    use crate::report::Loss;
    use crate::tests::fixtures::PEER;

    #[test]
    fn a_forked_child_does_not_wait_for_the_threads_of_its_parent() {
        let (requests, _unread_requests) = unbounded();
        let parent = process::id() + 1;
        let flusher = Flusher { process: parent, ..Flusher::new(requests, Arc::default()) };
        let result = within_bound("the flush returns", move || flusher.flush(PEER, Duration::MAX));
        assert_eq!(result, Err(FlushError::Forked { pid: PEER }));
    }

    #[test]
    fn a_flush_fails_if_the_output_thread_dies_without_an_answer() {
        let (requests, unread_requests) = unbounded();
        let flush = Flusher::new(requests, Arc::default()).begin(PEER, Duration::MAX);
        drop(unread_requests);
        let failed = FlushError::Lost { pid: PEER, losses: vec![Loss::Failed] };
        assert_eq!(flush.poll(), Some(Err(failed)));
    }
}
