//! Renews a drain as the supervisor of a service does, and moves the bound on its end.

use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use super::ending::LAST_FRAMES;
use super::state::Process;
use crate::tests::sim::plan::HEARTBEAT;
use crate::threads::drain::Renewal;
use crate::threads::ending::Ending;
use crate::threads::output::Output;
use crate::threads::request::Request;
use crate::time::Time;

/// The supervisor of a drain whose timeout begins anew at each progress.
pub(super) struct Renewing {
    on_delivery: Sender<()>,
    /// `None` once the application has ended the server.
    pub(super) deliveries: Option<Receiver<()>>,
    /// How many envelopes the application had read at the last renewal.
    taken: Option<usize>,
    /// When each peer last acknowledged something new. Every delivery changes that.
    progressed_at: Vec<Time>,
}

impl Process {
    /// Works like [`drain`](Self::drain), but renews the drain unless the server is already ending.
    pub(crate) fn drain_as_service(&mut self, timeout: Duration, now: Time) {
        let is_first = self.app.drain.is_none() && self.app.ended.is_none();
        self.drain(timeout, now);
        if is_first {
            let (on_delivery, deliveries) = bounded(1);
            let deliveries = Some(deliveries);
            self.app.renewing =
                Some(Renewing { on_delivery, deliveries, taken: None, progressed_at: Vec::new() });
        }
    }

    /// Renews the drain if the application has read an envelope. Call this after each of its steps.
    pub(super) fn renew_drain(&mut self, now: Time) {
        let app = &mut self.app;
        let (Some(renewing), Some(drain), Some(requests)) =
            (&mut app.renewing, &mut app.drain, &app.stop)
        else {
            return;
        };
        if renewing.taken.replace(app.taken) == Some(app.taken) {
            return;
        }
        let deliveries = renewing.on_delivery.clone();
        let renewal = Renewal { timeout: drain.timeout, age: Duration::ZERO, deliveries };
        requests.send(Request::RenewDrain(renewal)).expect("the server runs");
        drain.renewed_at = now;
        self.postpone_end(now);
    }

    /// Allows more time if a peer may have reported a delivery. Call this after each turn of the
    /// output thread. The tests in `renewals.rs` check which deliveries count.
    pub(super) fn note_progress(&mut self, now: Time) {
        let Some(renewing) = &mut self.app.renewing else { return };
        let links = self.output.logic.iter().flat_map(Output::links);
        let progressed_at: Vec<_> = links.map(|link| link.peer().progressed_at()).collect();
        if progressed_at != renewing.progressed_at {
            renewing.progressed_at = progressed_at;
            self.postpone_end(now);
        }
    }

    fn postpone_end(&mut self, now: Time) {
        let Some(drain) = self.app.drain else { return };
        if !matches!(self.app.ended, Some((Ending::Panic, _))) && !self.app.books.has_timed_out {
            // A status can wait for the output thread, and then repeat the time of an earlier one.
            self.end_by = self.end_by.max(Some(now + drain.timeout + LAST_FRAMES + HEARTBEAT));
        }
    }
}
