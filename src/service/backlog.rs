//! Tells the operator what a long stop still has to do.

use std::time::{Duration, Instant};

use crate::service::log::Log;
use crate::sync::Mutex;
use crate::{Envelope, Monitor, Sender};

/// A stop that is shorter than this logs no backlog.
const FIRST_LINE: Duration = Duration::from_secs(2);
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Logs how many messages are left, both while the application runs and during the shutdown.
pub(super) struct BacklogLog {
    log: Log,
    monitor: Monitor,
    outbox: Sender<Envelope>,
    due: Mutex<Due>,
}

#[derive(Default)]
struct Due {
    line: Option<Instant>,
    warning: Option<Instant>,
}

impl BacklogLog {
    pub(super) fn new(log: Log, monitor: Monitor, outbox: Sender<Envelope>) -> Self {
        Self { log, monitor, outbox, due: Mutex::default() }
    }

    /// Starts the clock. If the stop outlasts `usual_time`, the log warns once that it may be killed.
    pub(super) fn begin(&self, usual_time: Option<Duration>) {
        let now = Instant::now();
        let due = Due { line: Some(now + FIRST_LINE), warning: usual_time.map(|time| now + time) };
        *self.due.lock() = due;
    }

    /// Logs the lines that are due, given the number of messages in the inbox.
    pub(super) fn poll(&self, unread: usize) {
        let now = Instant::now();
        let mut due = self.due.lock();
        if due.line.is_some_and(|at| now >= at) {
            due.line = Some(now + LINE_INTERVAL);
            self.log.stopping(&format!("stopping; {}", self.describe(unread)));
        }
        if due.warning.take_if(|at| now >= *at).is_some() {
            self.log.warn(&format!(
                "is still stopping; {}. A kill would lose them and any unsaved state, so the \
                 grace period of this process must outlast its stop",
                self.describe(unread)
            ));
        }
    }

    fn describe(&self, unread: usize) -> String {
        let mut counts = vec![format!("{unread} in the inbox")];
        if !self.outbox.is_empty() {
            counts.push(format!("{} in the outbox", self.outbox.len()));
        }
        for peer in self.monitor.stats().peers {
            // A batch counts whole until its last message has arrived.
            let count = peer.queued + peer.in_flight;
            if count > 0 {
                counts.push(format!("up to {count} for peer {}", peer.pid));
            }
        }
        format!("messages left: {}", counts.join(", "))
    }
}
