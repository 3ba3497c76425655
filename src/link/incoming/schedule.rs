//! Decides when the receiving half reports its status to the sending half.

use std::time::Duration;

use crate::link::{AckTiming, next_tick};

/// How long the receiving half may hold back an acknowledgement that nobody waits for. One status
/// then covers all frames of this time, so the output thread need not wake up for each of them.
pub(super) const MAX_ACK_DELAY: Duration = Duration::from_millis(10);

/// Tracks when the receiving half must next send a `PeerStatus` to the sending half, and how
/// urgently the acknowledgement in that status must go out to the peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct StatusSchedule {
    /// The urgency of the status that is waiting to be reported, or `None` if no status is due.
    pending: Option<AckTiming>,
    /// The `heard_at` of the last reported status. As far as the sending half knows, the peer's
    /// last frame arrived at this time.
    reported_at: Duration,
    /// Whether the sending half has been told that the peer's current process is up.
    announced: bool,
    /// The latest time for the next acknowledgement.
    acknowledge_at: Option<Duration>,
    /// Bytes that entered the inbox since the last acknowledgement.
    unacknowledged: usize,
}

impl StatusSchedule {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            pending: None,
            reported_at: now,
            announced: true,
            acknowledge_at: None,
            unacknowledged: 0,
        }
    }

    pub(super) fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    pub(super) fn is_announced(&self) -> bool {
        self.announced
    }

    pub(super) fn reported_at(&self) -> Duration {
        self.reported_at
    }

    /// Requests that a status be reported to the sending half. If one is already pending, the more
    /// urgent of the two timings wins.
    pub(super) fn request(&mut self, ack_timing: AckTiming) {
        self.pending = self.pending.max(Some(ack_timing));
    }

    /// Schedules a status to announce that a process came up.
    pub(super) fn announce(&mut self) {
        self.announced = false;
        self.request(AckTiming::Immediate);
    }

    /// Makes an acknowledgement due within [`MAX_ACK_DELAY`].
    pub(super) fn acknowledge_soon(&mut self, now: Duration) {
        self.acknowledge_at.get_or_insert_with(|| next_tick(now, MAX_ACK_DELAY));
    }

    /// Records that a payload of `bytes` entered the inbox. Returns how many bytes entered since
    /// the last acknowledgement.
    pub(super) fn count_delivered(&mut self, bytes: usize) -> usize {
        self.unacknowledged += bytes;
        self.unacknowledged
    }

    /// Cancels the pending acknowledgement.
    pub(super) fn clear_acknowledgement(&mut self) {
        self.acknowledge_at = None;
        self.unacknowledged = 0;
    }

    pub(super) fn handle_timeout(&mut self, now: Duration) {
        if self.acknowledge_at.is_some_and(|due| now >= due) {
            self.acknowledge_at = None;
            self.request(AckTiming::Soon);
        }
    }

    /// When to call [`handle_timeout`](Self::handle_timeout).
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        self.acknowledge_at
    }

    /// Takes the pending request for a status, if there is one, and returns the urgency of its
    /// acknowledgement. The caller must then report a status to the sending half. `heard_at` is the
    /// arrival time of the peer's last frame, as given in that status.
    pub(super) fn poll(&mut self, heard_at: Duration) -> Option<AckTiming> {
        let ack_timing = self.pending.take()?;
        self.announced = true;
        self.reported_at = heard_at;
        if ack_timing == AckTiming::Immediate {
            self.clear_acknowledgement();
        }
        Some(ack_timing)
    }

    /// Cancels everything that is due for a removed peer.
    pub(super) fn retire(&mut self) {
        *self = Self::new(self.reported_at);
    }

    pub(super) fn revive(&mut self, now: Duration) {
        self.reported_at = now;
    }

    /// Sets all times to `now`, so that the model checker treats states that differ only in their
    /// times as equal.
    #[cfg(test)]
    pub(super) fn reset_times(&mut self, now: Duration) {
        self.reported_at = now;
        self.acknowledge_at = self.acknowledge_at.map(|_| now + MAX_ACK_DELAY);
        self.unacknowledged = 0;
    }
}
