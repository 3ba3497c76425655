//! Drives the real watchdog of a service in virtual time, as `service/supervisor.rs` does.

use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded};

use super::plan::NEVER;
use crate::service::watchdog::{
    ApplicationState, GiveUpCause, LAST_DECLINES_TIME, Watchdog, WatchdogAlarm,
};
use crate::threads::channels::output_request::OutputRequest;
use crate::threads::stop::drain::DrainWaits;
use crate::time::Time;

const STEP: Duration = Duration::from_millis(100);

/// Watches the drain of a service.
pub(super) struct Supervisor {
    watchdog: Watchdog,
    requests: Sender<OutputRequest>,
    asked_at: Time,
    /// The open `OutputRequest::ReportWaits`, if any: the time step that it reported, and the
    /// channel on which the output thread will reply.
    pending: Option<(Duration, Receiver<DrainWaits>)>,
}

impl Supervisor {
    pub(super) fn new(
        requests: Sender<OutputRequest>,
        stop_timeout: Option<Duration>,
        now: Time,
    ) -> Self {
        Self { watchdog: Watchdog::new(stop_timeout), requests, asked_at: now, pending: None }
    }

    /// Returns when [`poll`](Self::poll) is next due. Also call `poll` after each turn of the
    /// output thread, which may have replied.
    pub(super) fn due(&self) -> Time {
        if self.pending.is_some() { NEVER } else { self.asked_at + STEP }
    }

    /// Asks the output thread which peers it waits for, and passes the reply to the watchdog. If
    /// the watchdog gives up, sets a deadline for the drain, and returns the cause and the time
    /// until that deadline.
    pub(super) fn poll(
        &mut self,
        application: ApplicationState,
        now: Time,
    ) -> Option<(GiveUpCause, Duration)> {
        if now >= self.due() {
            let step = (now - self.asked_at).min(STEP * 2);
            let (reply, waits) = bounded(1);
            self.requests.send(OutputRequest::ReportWaits(step, reply)).expect("the server runs");
            self.asked_at = now;
            self.pending = Some((step, waits));
        }
        let (step, waits) = self.pending.as_ref()?;
        let waits = match waits.try_recv() {
            Ok(waits) => waits,
            Err(TryRecvError::Empty) => return None,
            Err(TryRecvError::Disconnected) => panic!("the server has not replied"),
        };
        let alarm = self.watchdog.poll(*step, application, &waits.blocking_peers);
        self.pending = None;
        let Some(WatchdogAlarm::GiveUp(cause)) = alarm else { return None };
        let limit = if application.has_ended { Duration::ZERO } else { LAST_DECLINES_TIME };
        self.requests.send(OutputRequest::LimitDrain(limit)).expect("the server runs");
        Some((cause, limit))
    }
}
