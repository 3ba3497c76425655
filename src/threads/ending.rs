//! The rules by which a server ends. `docs/ending.md` states them for users, and `ARCHITECTURE.md`
//! has a sequence diagram.
//!
//! Each [`Ending`] closes the outboxes, sends what they held, and then says goodbye to each peer.
//! In the input thread, [`InboxEnd`] decides when the inbox ends by itself. In the output thread,
//! [`Countdown`] decides how long the server waits for each peer. Neither waits for a peer that is
//! [lost](Absence).

use std::time::Duration;

use crate::link::Outgoing;
use crate::link::frame::Phase;
use crate::report::EndCause;
use crate::threads::clock::NEVER;

/// The least time that peers get to confirm the last acknowledgement, however short the linger
/// time is. Without it, a restart with no linger time would repeat messages.
const MIN_CONFIRMATION_TIME: Duration = Duration::from_secs(1);

/// How the application ends a server. Any of the others can follow `Leave`, and replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Ending {
    /// All outboxes were dropped, and are empty.
    Leave,
    /// The application has called `finish`.
    Finish,
    /// The application has dropped the server.
    Drop,
    /// The application has called `shutdown`, or has dropped the server in a panic.
    Shutdown,
}

impl Ending {
    #[cfg(test)]
    pub(crate) fn closes_inbox(self) -> bool {
        self != Self::Leave
    }

    /// Returns what the peers learn if this is the first ending.
    pub(crate) fn phase(self) -> Phase {
        match self {
            Self::Leave | Self::Finish => Phase::Finished,
            Self::Drop | Self::Shutdown => Phase::Stopping,
        }
    }
}

/// Measures how long a peer has been away. After the linger time, the peer is *lost*, and a server
/// that ends no longer waits for it. Until then, it has time to restart.
///
/// Each thread has its own measurement, because a peer can be away in one direction only. For
/// example, it may have closed its inbox and still be sending.
#[derive(Clone, Copy, Debug)]
pub(super) struct Absence {
    linger: Duration,
    since: Option<Duration>,
}

impl Absence {
    pub(super) fn new(linger: Duration) -> Self {
        Self { linger, since: None }
    }

    pub(super) fn note_away(&mut self, now: Duration) {
        self.since.get_or_insert(now);
    }

    pub(super) fn note_present(&mut self) {
        self.since = None;
    }

    /// Excludes a pause of this process, in which it could not have noticed the peer's return.
    pub(super) fn handle_pause(&mut self, pause: Duration) {
        self.since = self.since.map(|since| since + pause);
    }

    /// Returns when the peer is lost unless it returns, or [`NEVER`] if it is not away.
    pub(super) fn lost_at(&self) -> Duration {
        self.since.map_or(NEVER, |since| since + self.linger)
    }
}

/// Ends the inbox of a server without outboxes: when every peer has finished or is lost, or after
/// the idle timeout.
pub(super) struct InboxEnd {
    idle_timeout: Option<Duration>,
    /// Since when nothing has arrived, or `None` while the application still has an outbox.
    idle_since: Option<Duration>,
}

impl InboxEnd {
    pub(super) fn new(idle_timeout: Option<Duration>) -> Self {
        Self { idle_timeout, idle_since: None }
    }

    /// Starts the idle timeout, when the last outbox has ended. Each arrival starts it again.
    pub(super) fn start(&mut self, now: Duration) {
        self.idle_since = Some(now);
    }

    pub(super) fn has_started(&self) -> bool {
        self.idle_since.is_some()
    }

    /// Extends the idle timeout by `pause`, the time for which the process was paused.
    pub(super) fn handle_pause(&mut self, pause: Duration) {
        self.idle_since = self.idle_since.map(|since| since + pause);
    }

    /// Returns when the inbox ends unless something changes, and why. From `alone_at` on, every
    /// peer has finished or is lost.
    pub(super) fn due(&self, alone_at: Duration) -> Option<(Duration, EndCause)> {
        let idle_since = self.idle_since?;
        let idle_at = self.idle_timeout.map_or(NEVER, |timeout| idle_since.saturating_add(timeout));
        if alone_at <= idle_at {
            Some((alone_at, EndCause::PeersLeft))
        } else {
            Some((idle_at, EndCause::Idle))
        }
    }
}

/// Decides when the output thread of an ending server exits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Countdown {
    pub(super) ending: Ending,
    /// What the peers are told. The first ending decides that, since a goodbye cannot be revoked.
    pub(super) phase: Phase,
    linger: Duration,
    began_at: Duration,
    /// When the output thread learned that our inbox is closed.
    inbox_closed_at: Option<Duration>,
}

/// What a [`Countdown`] needs to know about one peer.
#[derive(Clone, Copy)]
pub(super) struct AwaitedPeer<'a> {
    pub(super) link: &'a Outgoing,
    pub(super) absence: Absence,
    /// Whether an attempt to connect has failed since the ending began.
    pub(super) has_failed_to_connect: bool,
}

impl Countdown {
    pub(super) fn start(ending: Ending, phase: Phase, linger: Duration, now: Duration) -> Self {
        Self { ending, phase, linger, began_at: now, inbox_closed_at: None }
    }

    /// Continues with another ending, whose time starts now.
    pub(super) fn switch_to(&mut self, ending: Ending, now: Duration) {
        self.ending = ending;
        self.began_at = now;
    }

    /// Extends the deadlines by `pause`, the time for which the process was paused.
    pub(super) fn handle_pause(&mut self, pause: Duration) {
        self.began_at += pause;
        self.inbox_closed_at = self.inbox_closed_at.map(|at| at + pause);
    }

    /// Returns when the server ends, unless something changes.
    pub(super) fn poll_end<'a>(
        &mut self,
        peers: impl Iterator<Item = AwaitedPeer<'a>> + Clone,
        now: Duration,
    ) -> Duration {
        if !peers.clone().all(|peer| peer.link.is_own_inbox_closed()) {
            return NEVER;
        }
        let closed_at = *self.inbox_closed_at.get_or_insert(now);
        let mut end = Duration::ZERO;
        for peer in peers {
            let gives_up_at = self.delivery_deadline(peer).min(peer.absence.lost_at());
            end = end.max(gives_up_at);
            // Without our last acknowledgement, the peer would take messages for undelivered that
            // have entered our inbox.
            if peer.link.lacks_confirmation_of_last_ack() {
                end = end.max(closed_at + self.linger.max(MIN_CONFIRMATION_TIME));
            }
        }
        end
    }

    fn delivery_deadline(&self, peer: AwaitedPeer<'_>) -> Duration {
        if peer.link.has_unacknowledged() {
            self.messages_deadline(peer.link)
        } else if peer.link.peer_process().is_some() {
            self.goodbye_deadline(peer.link)
        } else if peer.has_failed_to_connect {
            Duration::ZERO
        } else {
            // A peer that was never heard is probably not running. One attempt will tell.
            self.began_at + self.linger
        }
    }

    /// Returns until when the server waits for a peer that lacks messages.
    fn messages_deadline(&self, link: &Outgoing) -> Duration {
        match self.ending {
            Ending::Leave | Ending::Finish if link.has_unacknowledged_worth_any_wait() => NEVER,
            Ending::Leave | Ending::Finish => self.stuck_at(link),
            Ending::Drop | Ending::Shutdown if link.is_peer_inbox_closed() => Duration::ZERO,
            Ending::Drop => self.stuck_at(link),
            Ending::Shutdown => self.began_at + self.linger,
        }
    }

    /// Returns until when the server waits for a peer that it has heard, and that has all messages.
    fn goodbye_deadline(&self, link: &Outgoing) -> Duration {
        let lacks_goodbye = !link.is_settled();
        match self.ending {
            // The next process of a peer that has stopped needs a goodbye of its own.
            Ending::Leave | Ending::Finish if lacks_goodbye || link.is_peer_stopping() => NEVER,
            Ending::Drop if lacks_goodbye && link.hears_peer() => self.stuck_at(link),
            Ending::Shutdown if lacks_goodbye && link.hears_peer() => self.began_at + self.linger,
            _ => Duration::ZERO,
        }
    }

    /// Returns when the peer will have acknowledged nothing for the linger time of this ending.
    fn stuck_at(&self, link: &Outgoing) -> Duration {
        self.began_at.max(link.progressed_at()) + self.linger
    }
}
