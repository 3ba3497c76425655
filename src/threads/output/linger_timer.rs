//! Decides how long the outboxes wait for a peer that is away, under `OnOutage::Linger`.

use std::time::Duration;

use crate::id::IncarnationNumber;
use crate::link::frame::{STREAMS, StreamProgress};
use crate::link::{LingerStage, PeerView};
use crate::threads::stop::drain::{DrainDeadlines, PEER_RESTART_TIME};
use crate::time::Time;

/// Times how long the outboxes wait for one peer that is exiting or away.
///
/// With a plain timer, two servers could deadlock, and a peer in a crash loop could block the
/// messages to healthy peers for ever. The documentation of
/// [`OnOutage::Linger`](crate::OnOutage::Linger) has the rules that prevent both.
#[derive(Clone, Copy, Debug)]
pub(super) struct LingerTimer {
    linger: Duration,
    heartbeat: Duration,
    /// `exiting_for` is the total time that the peer has spent in the stage `Exiting`, and
    /// `away_for` the total in the stage `Away`. Neither includes the time since the peer last
    /// changed its stage. Both totals are reset once the peer has been present for the linger time.
    exiting_for: Duration,
    away_for: Duration,
    /// The peer's current process. When it changes, `exiting_for` is copied to `earlier_exits`,
    /// which thus says how long the peer's earlier processes took to exit. A large value reveals a
    /// crash loop.
    process: Option<IncarnationNumber>,
    earlier_exits: Duration,
    stage: LingerStage,
    /// When the peer entered `stage`.
    since: Time,
    /// How far this server has received the streams of an exiting peer, as last returned by
    /// [`PeerView::receive_progress`]. `received_at` is when that value last changed.
    receive_progress: [StreamProgress; STREAMS],
    received_at: Time,
    /// When the wait ends, or `None` while the peer is present.
    ends_at: Option<Time>,
}

impl LingerTimer {
    pub(super) fn new(linger: Duration, heartbeat: Duration, now: Time) -> Self {
        Self {
            linger,
            heartbeat,
            exiting_for: Duration::ZERO,
            away_for: Duration::ZERO,
            process: None,
            earlier_exits: Duration::ZERO,
            stage: LingerStage::Present,
            since: now,
            receive_progress: [StreamProgress::NONE; STREAMS],
            received_at: now,
            ends_at: None,
        }
    }

    /// Updates the timer from the state of `peer`, and returns whether the outboxes must stop
    /// waiting for it. If this server is draining, `drain` shortens the wait.
    pub(super) fn poll_over(
        &mut self,
        peer: &PeerView,
        drain: Option<&DrainDeadlines>,
        now: Time,
    ) -> bool {
        let was_over = self.is_over(now);
        self.follow_stage(peer, now);
        if self.process != peer.process() {
            self.process = peer.process();
            self.earlier_exits = self.exiting_for;
        }
        let deadline = drain.map_or(Time::NEVER, |drain| drain.outbox_waits_until(self.since));
        let is_in_crash_loop = self.earlier_exits >= self.time_to_exit();
        self.ends_at = match self.stage {
            LingerStage::Present => None,
            // A peer that has drained may take any time to exit, so wait without a limit, unless
            // this server is draining too. If the two servers end up waiting for each other, the
            // peer logs that. Giving up on the peer would not prevent a loss, but only move it from
            // the peer to this server. That is worse, because an operator watches the server that
            // is being stopped, and not this one.
            LingerStage::Exiting if peer.has_begun_drain() && !is_in_crash_loop => Some(deadline),
            _ if was_over || peer.has_finished_and_closed() => Some(now),
            LingerStage::Exiting => Some(self.end_of_exit(peer, now).min(deadline)),
            LingerStage::Away => {
                Some((self.since + self.linger.saturating_sub(self.away_for)).min(deadline))
            }
        };
        self.is_over(now)
    }

    /// Returns whether the peer is `Present` or `Exiting`, and has been in that stage for at least
    /// `PEER_RESTART_TIME`. This excludes a peer in a crash loop, which is assumed to change its
    /// stage more often.
    pub(super) fn is_steadily_up(&self, now: Time) -> bool {
        self.stage != LingerStage::Away && now >= self.since + PEER_RESTART_TIME
    }

    fn is_over(&self, now: Time) -> bool {
        self.ends_at.is_some_and(|end| now >= end)
    }

    fn follow_stage(&mut self, peer: &PeerView, now: Time) {
        let stage = peer.linger_stage(now);
        if stage == self.stage {
            return;
        }
        let began_at = match stage {
            // Count the absence from when the connection last worked, not from when this server
            // noticed the absence.
            LingerStage::Away => peer.confirmed_at().max(self.since).min(now),
            LingerStage::Present | LingerStage::Exiting => now,
        };
        let lasted = began_at - self.since;
        match self.stage {
            LingerStage::Present if lasted >= self.linger => {
                self.exiting_for = Duration::ZERO;
                self.earlier_exits = Duration::ZERO;
                self.away_for = Duration::ZERO;
            }
            LingerStage::Present => {}
            LingerStage::Exiting => self.exiting_for += lasted,
            LingerStage::Away => self.away_for += lasted,
        }
        self.stage = stage;
        self.since = began_at;
    }

    /// Returns when to give up on an exiting peer that has not drained, or that is in a crash loop.
    ///
    /// The wait needs a limit, because it could be part of a deadlock. For example, the peer may be
    /// waiting for a third server, which waits for this server. Or the peer may be waiting for this
    /// server to read its last messages, while the application's reading thread is blocked in a
    /// `send` to that peer.
    fn end_of_exit(&mut self, peer: &PeerView, now: Time) -> Time {
        let lingered_at = self.since + self.time_to_exit().saturating_sub(self.exiting_for);
        if peer.has_left() {
            return lingered_at;
        }
        let receive_progress = peer.receive_progress();
        if receive_progress != self.receive_progress {
            self.receive_progress = receive_progress;
            self.received_at = now;
        }
        let stuck_at = self.received_at.max(self.since) + self.heartbeat;
        stuck_at.min(lingered_at)
    }

    /// Returns how long the outboxes wait for an exiting peer: 80 % of the linger time.
    ///
    /// The peer's `shutdown` may in turn be waiting for this server, and gives up after the full
    /// linger time. The outboxes must stop waiting before then, so that the `shutdown` can still
    /// succeed. But with a much shorter wait, messages would come back to the application during
    /// restarts that are merely slow.
    fn time_to_exit(&self) -> Duration {
        self.linger - self.linger / 5
    }

    /// Returns when to call [`poll_over`](Self::poll_over) again.
    pub(super) fn poll_timeout(&self, now: Time) -> Option<Time> {
        self.ends_at.filter(|end| *end > now)
    }

    /// Extends the wait by `suspension`, the time for which this server was suspended.
    pub(super) fn handle_suspension(&mut self, suspension: Duration) {
        self.since += suspension;
        self.received_at += suspension;
        self.ends_at = self.ends_at.map(|end| end.saturating_add(suspension));
    }
}
