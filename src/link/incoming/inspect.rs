//! Removes times from the receiving half, so that the model can compare states.

use std::time::Duration;

use super::Incoming;
use crate::link::frame::{Header, Stamp, StreamId};
use crate::link::{AckTiming, PeerStatus};

impl Incoming {
    /// Returns the status that the sending half must have received by now. Returns `None` if there
    /// is still something to report.
    pub(crate) fn reported(&self) -> Option<PeerStatus> {
        let pending = self.schedule.is_pending() || self.schedule.poll_timeout().is_some();
        if pending || self.has_arrivals() {
            return None;
        }
        let mut copy = self.clone();
        copy.schedule.request(AckTiming::Delayed);
        copy.poll_status()
    }

    /// Returns whether a frame comes from the peer's current process and is not stale. A frame is stale if the peer
    /// sent it before it added this server back to its configuration.
    pub(crate) fn is_current(&self, header: &Header) -> bool {
        let Some(process) = &self.process else { return false };
        process.incarnation == header.incarnation && !process.has_resumed_after(header)
    }

    /// Sets all times to `now`.
    pub(crate) fn reset_times(&mut self, now: Duration) {
        self.detector.reset_times(now);
        self.schedule.reset_times(now);
        if let Some(process) = &mut self.process {
            process.delay = Stamp::ZERO;
            // The model uses the mailbox's stream only.
            process.cursor = StreamId::MAILBOX;
        }
        for replaced in &mut self.replaced {
            replaced.heard_at = now;
            replaced.heard_since = now;
        }
    }
}
