//! What the threads of a service share: its server, and how its run has gone so far.

use std::any::Any;
use std::mem;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ThreadId};

use crate::service::error::{ServiceError, ServiceFailure};
use crate::service::inbox::ServiceInbox;
use crate::service::latch::Latch;
use crate::service::log::{LogThrottle, ServiceLog};
use crate::service::stop::Stop;
use crate::service::tasks::{Task, TaskTracker};
use crate::service::watchdog::GiveUpCause;
use crate::sync::Mutex;
use crate::text::with_causes;
use crate::{Asker, BoxError, Envelope, Flusher, Mailbox, Monitor, Server};

pub(super) struct SharedServiceState {
    pub(super) server: Server,
    /// The service keeps the mailbox until the server has shut down. Dropping the last outbox would
    /// tell the peers that this server has finished for good, even after a failure.
    pub(super) mailbox: Mailbox,
    pub(super) asker: Asker,
    pub(super) monitor: Monitor,
    pub(super) flusher: Flusher,
    pub(super) inbox: ServiceInbox,
    pub(super) tasks: TaskTracker,
    /// Whether the application takes care of the ordinary messages that are returned.
    pub(super) allows_returned: bool,
    /// The application's `Stop`. The service also requests it when it fails, or when the closure of
    /// `run` returns.
    pub(super) stop: Stop,
    /// Opens when the closure of `run` has returned or panicked.
    pub(super) closure_ended: Latch,
    /// Opens when a `serve` has returned on the thread that runs the closure of `run`.
    pub(super) closure_has_served: Latch,
    closure_thread: ThreadId,
    pub(super) has_failed: AtomicBool,
    /// Why the stop has given up, if it has. Giving up does not by itself make `run` fail, because
    /// it may only have cut the goodbyes short.
    pub(super) give_up_cause: Mutex<Option<GiveUpCause>>,
    pub(super) log: ServiceLog,
    pub(super) refusal_lines: LogThrottle,
    pub(super) skip_lines: LogThrottle,
    failure_lines: LogThrottle,
    failures: Mutex<FailureSummary>,
}

#[derive(Default)]
struct FailureSummary {
    first: Option<ServiceFailure>,
    further: u64,
}

impl SharedServiceState {
    pub(super) fn new(mailbox: Mailbox, server: Server, stop: Stop, allows_returned: bool) -> Self {
        let asker = server.asker();
        Self {
            monitor: server.monitor(),
            flusher: server.flusher(),
            inbox: ServiceInbox::new(mailbox.inbox.clone(), asker.clone()),
            tasks: TaskTracker::default(),
            closure_ended: Latch::default(),
            closure_has_served: Latch::default(),
            closure_thread: thread::current().id(),
            has_failed: AtomicBool::new(false),
            give_up_cause: Mutex::default(),
            log: ServiceLog::new(server.pid()),
            refusal_lines: LogThrottle::default(),
            skip_lines: LogThrottle::default(),
            failure_lines: LogThrottle::default(),
            failures: Mutex::default(),
            server,
            mailbox,
            asker,
            stop,
            allows_returned,
        }
    }

    /// Calls `work`, which is the application's code, and fails the service if `work` returns an
    /// error or panics. Returns the payload of the panic, if there was one.
    pub(super) fn call_application(
        &self,
        task: Task,
        work: impl FnOnce() -> Result<(), BoxError>,
    ) -> Option<Box<dyn Any + Send>> {
        // Format the error inside `catch_unwind`, because its `Display` is the application's code
        // too, and can panic.
        let work = || work().unwrap_or_else(|error| self.fail(ServiceFailure::error(task, error)));
        let payload = panic::catch_unwind(AssertUnwindSafe(work)).err()?;
        self.fail(ServiceFailure::panic(task, &*payload));
        Some(payload)
    }

    /// Stops the service, and makes `run` fail.
    pub(super) fn fail(&self, failure: ServiceFailure) {
        let line = self.failure_lines.admit(format_args!("fails, because {}", failure.text));
        let mut failures = self.failures.lock();
        match failures.first {
            None => failures.first = Some(failure),
            Some(_) => failures.further += 1,
        }
        drop(failures);
        self.has_failed.store(true, Ordering::SeqCst);
        self.stop.request();
        if let Some(line) = line {
            self.log.warn(&line);
        }
    }

    /// Opens `closure_has_served` if the calling thread, whose `serve` has just returned, runs the
    /// closure of `run`.
    pub(super) fn handle_serve_returned(&self) {
        if thread::current().id() == self.closure_thread {
            self.closure_has_served.open();
        }
    }

    /// Joins the server, and returns the result of `run`.
    pub(super) fn shut_down(self) -> Result<(), ServiceError> {
        // If a `Returned` event was read, a plain `shutdown` assumes that the application has taken
        // care of the message, and does not count it as lost. But a service reads the events even
        // if it only logs them. So unless `allow_returned` applies, count every such message as
        // lost.
        let ending = if self.allows_returned {
            self.server.shutdown()
        } else {
            self.server.shutdown_strictly()
        };

        let failures = mem::take(&mut *self.failures.lock());
        let mut parts = Vec::new();
        let mut cause = None;
        if let Some(first) = failures.first {
            parts.push(first.text);
            cause = first.cause;
        }
        if failures.further > 0 {
            parts.push(format!("further failures: {}", failures.further));
        }
        let inbox_loss = self.inbox.loss();
        parts.extend(inbox_loss.map(|loss| loss.to_string()));
        let mut report = match ending {
            Ok(report) => Box::new(report),
            Err(error) => {
                parts.push(with_causes(&error));
                error.report
            }
        };
        if parts.is_empty() {
            return Ok(());
        }
        parts.extend(self.give_up_cause.lock().map(|cause| cause.to_string()));
        report.losses.extend(inbox_loss);
        self.stop.has_failed.store(true, Ordering::SeqCst);
        let unread = mem::take(&mut *self.inbox.unread.lock());
        let failed = self.inbox.failed.lock().drain(..).filter(Envelope::is_ordinary).collect();
        Err(ServiceError { cause, report: Some(report), failed, unread, text: parts.join("; ") })
    }
}
