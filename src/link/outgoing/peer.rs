//! What the output thread knows about a peer.

use std::time::Duration;

use super::capacity::Availability;
use crate::id::IncarnationNumber;
use crate::link::frame::{Acknowledgement, InboxState, Silence};
use crate::link::{AckTiming, Limits, PeerStatus, Presence};
use crate::stats::PeerState;
use crate::time::Time;

/// The state of the peer, as the input thread last reported it to the output thread.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PeerView {
    /// The incarnation number of this server's own process.
    own: IncarnationNumber,
    peer_timeout: Duration,
    /// The input thread's last report on the peer.
    status: PeerStatus,
    /// Whether the peer needs no further acknowledgement from this server. This is so in two cases:
    ///
    /// - This server has closed its inbox and sent its final acknowledgement. The peer has replied
    ///   that the acknowledgement arrived.
    /// - The peer has stopped sending messages to this server, and has said that it expects no
    ///   further acknowledgement.
    ///
    /// An older frame that arrives out of order does not reset this flag.
    has_last_ack: bool,
}

/// What has changed about the peer since the input thread's previous report.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerChange {
    /// Whether the peer has restarted, or this server has heard from it for the first time.
    pub(super) restarted: bool,
    /// Whether the peer is back: its frames arrive again after a silence, or it has come up again,
    /// for example by adding this server back to its configuration.
    pub(super) returned: bool,
    /// Whether the peer's maximum message size is smaller than previously known, so that queued
    /// messages may now be too large for it.
    pub(super) accepts_less: bool,
}

impl PeerView {
    pub(super) fn new(own: IncarnationNumber, limits: &Limits, now: Time) -> Self {
        Self {
            own,
            peer_timeout: limits.peer_timeout,
            status: PeerStatus::awaited(now),
            has_last_ack: false,
        }
    }

    pub(super) fn status(&self) -> &PeerStatus {
        &self.status
    }

    pub(super) fn handle_status(&mut self, status: &PeerStatus) -> PeerChange {
        let before = &self.status;
        let is_heard_again = !before.presence.is_heard() && status.presence.is_heard();
        let change = PeerChange {
            restarted: before.incarnation != status.incarnation,
            returned: is_heard_again || status.came_up,
            accepts_less: status.max_message < before.max_message,
        };
        // An urgent acknowledgement stays urgent until a frame carries it.
        let ack_timing = before.ack_timing.max(status.ack_timing);
        // `confirmed_at` is when the connection was last known to work. After this server was
        // suspended, `handle_pause` advances it so that the pause does not look like a dead
        // connection. A `status` from before the pause must not undo that.
        let confirmed_at = before.confirmed_at.max(status.confirmed_at);
        self.status = PeerStatus { ack_timing, confirmed_at, ..*status };
        if change.restarted || change.returned {
            self.has_last_ack = false;
        }
        let ack = &status.received_ack;
        self.has_last_ack |= ack.knows_closed && ack.of == Some(self.own);
        self.has_last_ack |= status.presence.has_left() && status.settled;
        change
    }

    pub(super) fn handle_pause(&mut self, pause: Duration) {
        self.status.confirmed_at += pause;
    }

    /// The latest time at which the connection to the peer was known to work.
    pub(super) fn confirmed_at(&self) -> Time {
        self.status.confirmed_at
    }

    pub(super) fn availability(&self, now: Time) -> Availability {
        let is_reachable = self.is_reachable(now);
        let is_two_way = is_reachable && self.is_heard();
        let is_awaited = is_reachable && self.status.presence == Presence::Awaited;
        match self.inbox() {
            InboxState::Open if is_two_way => Availability::Receiving,
            InboxState::Open if is_awaited => Availability::Awaited,
            InboxState::Open => Availability::Away,
            InboxState::Closed if is_two_way => Availability::Closed,
            InboxState::Closed | InboxState::Ended => Availability::Stopped,
            InboxState::Removed => Availability::Removed,
        }
    }

    /// Returns whether frames from the peer are currently arriving.
    pub(super) fn is_heard(&self) -> bool {
        self.status.presence.is_heard()
    }

    /// Returns whether payloads are worth sending: frames from the peer are arriving, and its inbox
    /// is open.
    pub(super) fn accepts_payloads(&self) -> bool {
        self.is_heard() && self.is_open()
    }

    /// Returns whether frames from this server have reached the peer within the last peer timeout.
    ///
    /// A peer that has just come up is assumed to be reachable for one peer timeout, so that the
    /// application can send to it as soon as it sees `Event::Up`.
    pub(super) fn is_reachable(&self, now: Time) -> bool {
        now < self.unreachable_at()
    }

    pub(super) fn unreachable_at(&self) -> Time {
        self.confirmed_at() + self.peer_timeout
    }

    /// Returns whether the peer accepts envelopes, according to its last acknowledgement.
    ///
    /// The peer may report that it has ended or has removed this server. Such a report can date
    /// from before this server restarted. It counts only if addressed to this server's current
    /// process. Otherwise outdated reports could silence two running servers forever.
    pub(super) fn inbox(&self) -> InboxState {
        let ack = &self.status.received_ack;
        match ack.inbox {
            inbox if inbox.is_disconnected() && ack.of != Some(self.own) => InboxState::Open,
            inbox => inbox,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.inbox() == InboxState::Open
    }

    /// Returns whether the peer has announced that it has ended, or that it has removed this server
    /// from its configuration.
    pub(super) fn is_disconnected(&self) -> bool {
        self.inbox().is_disconnected()
    }

    /// Returns whether this server should stay until the peer confirms its final acknowledgement.
    ///
    /// After this server closes its inbox, it tells the peer which messages arrived. Without that
    /// news, the peer might count delivered messages as undelivered.
    pub(super) fn lacks_confirmation_of_last_ack(&self) -> bool {
        self.is_heard() && !self.has_last_ack && !self.is_disconnected()
    }

    pub(super) fn state(&self) -> PeerState {
        match self.status.presence {
            Presence::Awaited => PeerState::Awaited,
            Presence::Up if self.status.is_one_way => PeerState::OneWay,
            Presence::Up => PeerState::Up,
            Presence::Down => PeerState::Down,
            Presence::Left | Presence::Gone => PeerState::Left,
        }
    }

    /// The acknowledgement for a frame that is sent now.
    pub(super) fn ack_to_send(&self, now: Time) -> Acknowledgement {
        let silence = match self.status.ack_to_send.of {
            Some(_) => Silence::new(now.duration_since(self.status.heard_at)),
            None => Silence::NEVER_HEARD,
        };
        Acknowledgement { silence, ..self.status.ack_to_send }
    }

    pub(super) fn set_ack_timing(&mut self, ack_timing: AckTiming) {
        self.status.ack_timing = ack_timing;
    }

    /// Erases details that the model checker must ignore when it compares two links. Sets all times
    /// to `now`, and reduces the peer's last acknowledgement to its `inbox` field.
    #[cfg(test)]
    pub(super) fn reset_times(&mut self, now: Time) {
        self.status.received_ack =
            Acknowledgement { of: Some(self.own), inbox: self.inbox(), ..Acknowledgement::NONE };
        self.status.came_up = false;
        self.status.heard_at = now;
        self.status.confirmed_at = now;
    }
}
