//! Lets other threads call the engine. Commands and reads use queues of their own.

use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::signal::deliver;
use crate::backup::LogExcerpt;
use crate::engine::{Call, CallError, InquiryResult, Question};
use crate::id::Index;
use crate::membership::Servers;
use crate::position::LogPosition;
use crate::status::{ClusterStatus, Plan, ReconfigureError, Status};

/// Sends requests to the engine thread, and blocks until the engine replies. The methods that
/// return an `Option` return `None` if the server stops before it has replied.
#[derive(Debug)]
pub(crate) struct Control {
    requests: Sender<Request>,
}

pub(super) enum Request {
    Call(Call, Duration, Sender<Result<(), CallError>>),
    Status(Sender<Status>),
    Inquire(Question, Duration, Sender<InquiryResult>),
    Plan(Servers, ClusterStatus, Sender<Result<Plan, ReconfigureError>>),
    Target(Sender<Servers>),
    Snapshot(Sender<Result<LogPosition, SnapshotError>>),
    Excerpt(Index, Sender<LogExcerpt>),
    Shutdown,
}

/// Why a snapshot was not written.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The server knows no committed entry yet.
    #[error("the server has no state yet; see its status")]
    NoState,
    /// The snapshot failed for this reason, such as a full disk.
    #[error("the snapshot cannot be written: {0}")]
    Failed(String),
    /// The snapshot did not finish within the timeout, and is still being written.
    /// [`Event::Snapshot`](crate::Event::Snapshot) reports its end.
    #[error("the snapshot has not finished in time; the server continues to write it")]
    TimedOut,
    /// The server has stopped.
    #[error("the server has stopped")]
    Stopped,
}

impl Control {
    pub(super) fn new() -> (Self, Receiver<Request>) {
        // The channel has no buffer. A buffered request could be left in the channel when the
        // engine thread ends, and its caller would wait for a reply forever.
        let (requests, receiver) = bounded(0);
        (Self { requests }, receiver)
    }

    pub(super) fn status(&self) -> Option<Status> {
        self.request(Request::Status)
    }

    /// Returns the status, or `None` if the server has stopped or the engine thread does not reply
    /// within `timeout`.
    #[cfg(feature = "prometheus")]
    pub(super) fn status_within(&self, timeout: Duration) -> Option<Status> {
        let deadline = std::time::Instant::now() + timeout;
        let (reply, response) = bounded(1);
        self.requests.send_deadline(Request::Status(reply), deadline).ok()?;
        response.recv_deadline(deadline).ok()
    }

    pub(crate) fn call(&self, call: Call, timeout: Duration) -> Option<Result<(), CallError>> {
        self.request(|reply| Request::Call(call, timeout, reply))
    }

    pub(crate) fn inquire(&self, question: Question, timeout: Duration) -> Option<InquiryResult> {
        self.request(|reply| Request::Inquire(question, timeout, reply))
    }

    pub(crate) fn plan(
        &self,
        target: Servers,
        status: ClusterStatus,
    ) -> Option<Result<Plan, ReconfigureError>> {
        self.request(|reply| Request::Plan(target, status, reply))
    }

    /// Returns the list of servers that the cluster should have, according to the latest committed
    /// membership.
    pub(crate) fn target(&self) -> Option<Servers> {
        self.request(Request::Target)
    }

    /// Returns the next committed entries after an index.
    pub(super) fn excerpt(&self, after: Index) -> Option<LogExcerpt> {
        self.request(|reply| Request::Excerpt(after, reply))
    }

    /// Blocks until a new snapshot is durable. Returns the index of its last entry.
    pub(crate) fn snapshot(&self, timeout: Duration) -> Result<LogPosition, SnapshotError> {
        let (reply, response) = bounded(1);
        deliver(&self.requests, Request::Snapshot(reply));
        match response.recv_timeout(timeout) {
            Ok(result) => result,
            Err(RecvTimeoutError::Timeout) => Err(SnapshotError::TimedOut),
            Err(RecvTimeoutError::Disconnected) => Err(SnapshotError::Stopped),
        }
    }

    /// Asks the engine to begin a graceful shutdown.
    pub(super) fn shutdown(&self) {
        deliver(&self.requests, Request::Shutdown);
    }

    fn request<T>(&self, request: impl FnOnce(Sender<T>) -> Request) -> Option<T> {
        let (reply, response) = bounded(1);
        deliver(&self.requests, request(reply));
        // The channel disconnects if the engine ends without a reply.
        response.recv().ok()
    }
}

#[cfg(all(test, feature = "prometheus"))]
mod tests {
    use super::*;

    #[test]
    fn a_status_request_times_out_if_the_engine_thread_hangs() {
        let (control, _unread_requests) = Control::new();
        assert!(control.status_within(Duration::from_millis(1)).is_none());
    }
}
