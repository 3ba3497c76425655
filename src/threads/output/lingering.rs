//! Decides how long the outboxes wait for a peer that is away, under `OnOutage::Linger`.

use std::time::Duration;

use crate::link::frame::{Progress, STREAMS};
use crate::link::{PeerView, Whereabouts};
use crate::time::Time;

/// The timer of the wait for one peer.
///
/// A plain timer would let two servers deadlock, and a crash loop hold up healthy peers for ever.
/// The documentation of [`OnOutage::Linger`](crate::OnOutage::Linger) has the rules that prevent
/// this.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lingering {
    linger: Duration,
    heartbeat: Duration,
    /// The part of the linger time that earlier absences have not used up.
    unused: Duration,
    /// The same for earlier stops, because a process that fails can take long to exit.
    unused_for_stops: Duration,
    stage: Whereabouts,
    /// When the stage began.
    since: Time,
    /// How far this server has received the streams of a stopping peer, and when that last changed.
    taken: [Progress; STREAMS],
    taken_at: Time,
    /// When the wait ends, or `None` while the peer is present.
    ends_at: Option<Time>,
}

impl Lingering {
    pub(super) fn new(linger: Duration, heartbeat: Duration, now: Time) -> Self {
        Self {
            linger,
            heartbeat,
            unused: linger,
            unused_for_stops: linger - linger / 5,
            stage: Whereabouts::Present,
            since: now,
            taken: [Progress::NONE; STREAMS],
            taken_at: now,
            ends_at: None,
        }
    }

    /// Returns whether the wait is over, which it is by `deadline` at the latest. It then stays
    /// over until the peer is back.
    pub(super) fn poll_over(&mut self, peer: &PeerView, deadline: Time, now: Time) -> bool {
        let was_over = self.is_over(now);
        self.follow_stage(peer, now);
        self.ends_at = match self.stage {
            Whereabouts::Present => None,
            _ if was_over || peer.has_finished_and_closed() => Some(now),
            Whereabouts::Stopping => Some(self.end_of_stop(peer, now).min(deadline)),
            Whereabouts::Away => Some((self.since + self.unused).min(deadline)),
        };
        self.is_over(now)
    }

    fn is_over(&self, now: Time) -> bool {
        self.ends_at.is_some_and(|end| now >= end)
    }

    fn follow_stage(&mut self, peer: &PeerView, now: Time) {
        let stage = peer.whereabouts(now);
        if stage == self.stage {
            return;
        }
        let began_at = match stage {
            // The silence before the absence was noticed counts as part of it.
            Whereabouts::Away => peer.confirmed_at().max(self.since).min(now),
            Whereabouts::Present | Whereabouts::Stopping => now,
        };
        let lasted = began_at - self.since;
        match self.stage {
            Whereabouts::Present if lasted >= self.linger => {
                self.unused = self.linger;
                self.unused_for_stops = self.linger - self.linger / 5;
            }
            Whereabouts::Present => {}
            Whereabouts::Stopping => {
                self.unused_for_stops = self.unused_for_stops.saturating_sub(lasted)
            }
            Whereabouts::Away => self.unused = self.unused.saturating_sub(lasted),
        }
        self.stage = stage;
        self.since = began_at;
    }

    /// Returns when to give up on a peer that is still stopping.
    ///
    /// That peer may be waiting for a third server, which waits for this one. Or it waits for this
    /// server to take its last messages, while this server's reader waits for the outbox.
    fn end_of_stop(&mut self, peer: &PeerView, now: Time) -> Time {
        let lingered_at = self.since + self.unused_for_stops;
        if peer.has_left() {
            return lingered_at;
        }
        if peer.taken() != self.taken {
            self.taken = peer.taken();
            self.taken_at = now;
        }
        let stuck_at = self.taken_at.max(self.since) + self.heartbeat;
        stuck_at.min(lingered_at)
    }

    /// Returns when to call [`poll_over`](Self::poll_over) again.
    pub(super) fn poll_timeout(&self, now: Time) -> Option<Time> {
        self.ends_at.filter(|end| *end > now)
    }

    /// Extends the wait by `pause`, the time for which this server was suspended.
    pub(super) fn handle_pause(&mut self, pause: Duration) {
        self.since += pause;
        self.taken_at += pause;
        self.ends_at = self.ends_at.map(|end| end + pause);
    }
}
