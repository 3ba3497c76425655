//! Collects the metrics on a thread of its own, because a collector may block.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender, bounded};
use rustix::event::{PollFd, PollFlags};

use super::response::Response;
use super::spawn;
use crate::prometheus::prometheus_client::registry::Registry;

/// The thread that owns the registry. It runs one collection at a time.
pub(super) struct Worker {
    /// Dropped to end the thread.
    requests: Option<Sender<()>>,
    responses: Receiver<Response>,
    /// Receives a byte after each response, since `poll` cannot wait for a channel.
    signal: UnixStream,
    is_collecting: bool,
    thread: Option<JoinHandle<()>>,
}

impl Worker {
    pub(super) fn start(registry: Registry) -> io::Result<Self> {
        let (request_sender, requests) = bounded(1);
        let (response_sender, responses) = bounded(1);
        let (mut signal_sender, signal) = UnixStream::pair()?;
        let run = move || {
            for () in requests {
                let response = Response::metrics(&registry);
                if response_sender.send(response).is_err() || signal_sender.write_all(&[0]).is_err()
                {
                    return;
                }
            }
        };
        let thread = spawn("metrics-worker", run)?;
        Ok(Self {
            requests: Some(request_sender),
            responses,
            signal,
            is_collecting: false,
            thread: Some(thread),
        })
    }

    /// Begins a collection, unless one is in progress.
    pub(super) fn collect(&mut self) {
        if self.is_collecting {
            return;
        }
        if let Some(requests) = &self.requests {
            self.is_collecting = requests.send(()).is_ok();
        }
    }

    /// Returns the event that announces the end of a collection, or of the thread.
    pub(super) fn poll_item(&self) -> PollFd<'_> {
        PollFd::new(&self.signal, PollFlags::IN)
    }

    /// Returns the result of the collection after its event, or `None` if a collector panicked.
    pub(super) fn take_response(&mut self) -> Option<Response> {
        self.is_collecting = false;
        self.signal.read_exact(&mut [0]).ok()?;
        self.responses.try_recv().ok()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.requests = None;
        if let Some(thread) = self.thread.take() {
            // The panic hook already reported any panic.
            let _ = thread.join();
        }
    }
}
