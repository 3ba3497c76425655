//! Tells the operator that a stop has begun, and what a long stop is waiting for.

use std::time::{Duration, Instant};

use crate::Pid;
use crate::service::shared::SharedServiceState;
use crate::service::watchdog::SLOW_PEER_TIMEOUT;
use crate::threads::stop::drain::DrainWaits;

/// How long after its beginning a stop first logs what it is waiting for.
const FIRST_LINE_DELAY: Duration = Duration::from_secs(2);
const LINE_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct StopLog<'a> {
    shared: &'a SharedServiceState,
    line_due: Instant,
    warning_due: Option<Instant>,
}

impl<'a> StopLog<'a> {
    /// Logs that the stop has begun. If the stop lasts longer than `usual_time`, `poll` warns once
    /// that killing the process would lose data.
    pub(super) fn begin(shared: &'a SharedServiceState, usual_time: Option<Duration>) -> Self {
        shared.log.stopping(if shared.stop.is_signalled() {
            "stopping; press Ctrl-C to quit at once"
        } else if shared.closure_ended.is_open() {
            "stopping; the closure of `run` has ended"
        } else {
            "stopping"
        });
        let now = Instant::now();
        Self {
            shared,
            line_due: now + FIRST_LINE_DELAY,
            warning_due: usual_time.map(|time| now + time),
        }
    }

    /// Logs the lines that are due.
    pub(super) fn poll(&mut self, waits: &DrainWaits) {
        let now = Instant::now();
        if now >= self.line_due {
            self.line_due = now + LINE_INTERVAL;
            self.shared.log.stopping(&format!("stopping; {}", self.describe(waits)));
        }
        if self.warning_due.take_if(|due| now >= *due).is_some() {
            self.shared.log.warn(&format!(
                "is still stopping; {}. A kill would lose these messages and any unsaved state, so \
                 the grace period of this process must outlast its stop",
                self.describe(waits)
            ));
        }
    }

    pub(super) fn warn_of_slow_peer(&self, peer: Pid) {
        self.shared.log.warn(&format!(
            "keeps waiting in its stop for peer {peer}, which is running, but has taken no message \
             for {} s. That peer may only be slow. Or it may hang, or wait to send to this server, \
             which is a deadlock that only a kill ends. To limit this wait, set \
             `Service::stop_timeout`",
            SLOW_PEER_TIMEOUT.as_secs()
        ));
    }

    fn describe(&self, waits: &DrainWaits) -> String {
        let SharedServiceState { inbox, mailbox, monitor, tasks, .. } = self.shared;
        let abandoned = inbox.unread.lock().len();
        let mut counts = vec![format!("{} in the inbox", inbox.len() + abandoned)];
        if !mailbox.outbox.is_empty() {
            counts.push(format!("{} in the outbox", mailbox.outbox.len()));
        }
        for peer in monitor.stats().peers {
            // The count is an upper bound, because all messages of a batch are counted until the
            // last of them has arrived.
            let count = peer.queued + peer.in_flight;
            if count > 0 {
                counts.push(format!("up to {count} for peer {}", peer.pid));
            }
        }
        let tasks = tasks.blockers().map_or_default(|tasks| format!("waits for {tasks}; "));
        let calls = waits.called.as_ref().map_or_default(|it| format!("calls wait for {it}; "));
        format!("{tasks}{calls}messages left: {}", counts.join(", "))
    }
}
