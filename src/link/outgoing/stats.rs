//! The statistics of a link.

use std::time::Duration;

use super::{Outgoing, SendQueue};
use crate::id::Incarnation;
use crate::link::Presence;
use crate::link::frame::Payload;
use crate::stats::{Dropped, PeerState, PeerStats};

/// The counters of a stream. They count envelopes, unless their name says bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Counts {
    pub(super) accepted: u64,
    pub(super) queued: u64,
    pub(super) in_flight: u64,
    pub(super) window_bytes: usize,
    pub(super) acknowledged: u64,
    pub(super) accepted_bytes: u64,
    pub(super) acknowledged_bytes: u64,
    pub(super) sent: u64,
    pub(super) resent: u64,
    pub(super) dropped: Dropped,
}

impl Counts {
    pub(super) fn accept(&mut self, payload: &Payload) {
        self.accepted += payload.envelopes();
        self.accepted_bytes += payload.len() as u64;
    }

    fn add_to(&self, stats: &mut PeerStats) {
        stats.accepted += self.accepted;
        stats.queued += self.queued;
        stats.in_flight += self.in_flight;
        stats.window_bytes = stats.window_bytes.max(self.window_bytes as u64);
        stats.acknowledged += self.acknowledged;
        stats.accepted_bytes += self.accepted_bytes;
        stats.acknowledged_bytes += self.acknowledged_bytes;
        stats.sent += self.sent;
        stats.resent += self.resent;
        stats.dropped.too_large += self.dropped.too_large;
        stats.dropped.peer_down += self.dropped.peer_down;
        stats.dropped.window_full += self.dropped.window_full;
        stats.dropped.restarted += self.dropped.restarted;
        stats.dropped.inbox_closed += self.dropped.inbox_closed;
        stats.dropped.removed += self.dropped.removed;
    }
}

impl Outgoing {
    /// Returns the state of the peer and its counters. `oldest_unacknowledged` is not an age, but
    /// the time when that envelope was pushed.
    pub(crate) fn stats(&self, now: Duration) -> PeerStats {
        let mut stats = PeerStats {
            pid: self.ends.peer,
            state: self.state(now),
            incarnation: self.peer_process().map(Incarnation::of),
            rtt: self.congestion.rtt(),
            oldest_unacknowledged: self.oldest(),
            window_limit: self.window_limit(now) as u64,
            ..PeerStats::default()
        };
        self.streams.iter().for_each(|queue| queue.counts.add_to(&mut stats));
        stats
    }

    fn state(&self, now: Duration) -> PeerState {
        match self.peer.presence {
            Presence::Awaited => PeerState::Awaited,
            Presence::Up if !self.is_reachable(now) && self.is_one_way() => PeerState::OneWay,
            Presence::Up => PeerState::Up,
            Presence::Down => PeerState::Down,
            Presence::Left | Presence::Gone => PeerState::Left,
        }
    }

    /// Whether the peer was still heard some time after it last heard this server. This excludes a
    /// link that is cut in both directions.
    fn is_one_way(&self) -> bool {
        self.peer.heard_at >= self.confirmed + self.limits.heartbeat * 2
    }

    /// How many bytes a stream may hold before it blocks an outbox.
    fn window_limit(&self, now: Duration) -> usize {
        let window = self.limits.window;
        if self.is_alive(now) { self.backlog().min(window) } else { window }
    }

    /// When the oldest unacknowledged envelope was pushed.
    pub(super) fn oldest(&self) -> Option<Duration> {
        self.streams.iter().filter_map(SendQueue::oldest).min()
    }

    /// How many envelopes were resent in total.
    pub(crate) fn resent(&self) -> u64 {
        self.streams.iter().map(|queue| queue.counts.resent).sum()
    }
}
