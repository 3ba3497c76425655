//! The counters of a stream.

use crate::link::frame::Payload;
use crate::stats::PeerStats;

/// The statistics of one stream. Fields whose names end in `_bytes` count bytes, and all others
/// count envelopes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct StreamCounts {
    pub(super) accepted: u64,
    pub(super) queued: u64,
    pub(super) in_flight: u64,
    pub(super) window_bytes: usize,
    pub(super) acknowledged: u64,
    pub(super) accepted_bytes: u64,
    pub(super) acknowledged_bytes: u64,
    pub(super) sent: u64,
    pub(super) resent: u64,
}

impl StreamCounts {
    pub(super) fn accept(&mut self, payload: &Payload) {
        self.accepted += payload.envelopes();
        self.accepted_bytes += payload.len() as u64;
    }

    pub(super) fn acknowledge(&mut self, payload: &Payload) {
        self.acknowledged += payload.envelopes();
        self.acknowledged_bytes += payload.len() as u64;
    }

    pub(super) fn add_to(&self, stats: &mut PeerStats) {
        stats.accepted += self.accepted;
        stats.queued += self.queued;
        stats.in_flight += self.in_flight;
        stats.window_bytes = stats.window_bytes.max(self.window_bytes as u64);
        stats.acknowledged += self.acknowledged;
        stats.accepted_bytes += self.accepted_bytes;
        stats.acknowledged_bytes += self.acknowledged_bytes;
        stats.sent += self.sent;
        stats.resent += self.resent;
    }
}
