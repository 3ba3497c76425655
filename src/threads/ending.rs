//! The rules by which a server ends. `docs/ending.md` states them for users, and `ARCHITECTURE.md`
//! has a sequence diagram.
//!
//! Each [`Ending`] closes the outboxes, sends what they held, and then sends each peer a goodbye,
//! which says that no more messages follow. In the input thread, [`InboxEnd`] decides when the
//! inbox ends by itself. In the output thread, [`Countdown`] decides how long the server waits for
//! each peer. Neither waits for a peer that is [lost](Absence), which means that the peer has been
//! away for the whole linger time (5 s by default).

use std::time::Duration;

use crate::link::Outgoing;
use crate::link::frame::Phase;
use crate::report::EndCause;
use crate::threads::clock::NEVER;

/// Before a server ends, it waits for each peer to confirm that the server's last acknowledgement
/// has arrived. A peer that missed it would resend delivered messages after the server restarts.
/// The wait is limited to `Builder::linger` or this time, whichever is longer.
const MIN_CONFIRMATION_TIME: Duration = Duration::from_secs(1);

/// How the application ends a server. If it drops its outboxes (`Leave`) and later calls
/// `shutdown`, for example, the later ending replaces `Leave`.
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

    /// Returns what the peers are told: that this server has finished for good, or is only
    /// stopping. If one ending follows another, the first one decides.
    pub(crate) fn phase(self) -> Phase {
        match self {
            Self::Leave | Self::Finish => Phase::Finished,
            Self::Drop | Self::Shutdown => Phase::Stopping,
        }
    }
}

/// Measures how long a peer has been away, for example because it is down. After `Builder::linger`
/// (5 s by default), the peer is *lost*: this server no longer waits for it before exiting.
///
/// The input and output threads measure this separately, because a peer can be away in one
/// direction only. For example, it may have closed its inbox and still be sending.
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

    /// Excludes `pause` from the peer's absence. While this server was paused, it could not have
    /// noticed that the peer was back.
    pub(super) fn handle_pause(&mut self, pause: Duration) {
        self.since = self.since.map(|since| since + pause);
    }

    /// Returns the time at which this server will stop waiting for an unavailable peer to come
    /// back, or [`NEVER`] if the peer is available.
    pub(super) fn lost_at(&self) -> Duration {
        self.since.map_or(NEVER, |since| since + self.linger)
    }
}

/// Decides when the inbox ends, once the application has dropped all outboxes. The inbox ends when
/// every peer has finished or has been away too long, or when the idle timeout expires.
pub(super) struct InboxEnd {
    idle_timeout: Option<Duration>,
    /// When the idle timeout was last started, or `None` while the application still has an outbox.
    idle_since: Option<Duration>,
}

impl InboxEnd {
    pub(super) fn new(idle_timeout: Option<Duration>) -> Self {
        Self { idle_timeout, idle_since: None }
    }

    /// Starts or restarts the idle timeout. Call this once all outboxes are dropped and empty, and
    /// again whenever messages arrive from a peer.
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

    /// Returns the time at which the inbox will end if nothing changes, and why. `alone_at` is the
    /// time by which every peer will have finished or have been away too long.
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
    /// What this server's goodbye tells the peers: that it has finished for good, or is only
    /// stopping. A goodbye cannot be revoked, so this never changes, even if the application first
    /// drops its outboxes and then calls `shutdown`.
    pub(super) phase: Phase,
    linger: Duration,
    began_at: Duration,
    /// When the output thread learned that this server's inbox is closed. From then on, the peers
    /// have a limited time to confirm that they have received this server's final acknowledgement.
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

    /// Changes how the server ends, for example because the application calls `shutdown` after it
    /// has dropped its outboxes. The time limits of the new `ending` count from `now`.
    pub(super) fn switch_to(&mut self, ending: Ending, now: Duration) {
        self.ending = ending;
        self.began_at = now;
    }

    /// Extends the deadlines by `pause`, the time for which this server was suspended.
    pub(super) fn handle_pause(&mut self, pause: Duration) {
        self.began_at += pause;
        self.inbox_closed_at = self.inbox_closed_at.map(|at| at + pause);
    }

    /// Returns the time at which the server will stop waiting for its peers, if nothing changes.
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
            // Wait for the peer to confirm our last acknowledgement. If the peer missed it, the
            // peer would count messages as undelivered although they have entered our inbox.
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
            // No frame has ever arrived from this peer (`peer_process` is `None`), so it is
            // probably not running. Wait only until an attempt to connect has failed, and at most
            // for the linger time.
            self.began_at + self.linger
        }
    }

    /// Returns the time at which the server stops waiting for a peer to acknowledge its messages.
    fn messages_deadline(&self, link: &Outgoing) -> Duration {
        match self.ending {
            Ending::Leave | Ending::Finish if link.has_unacknowledged_worth_any_wait() => NEVER,
            Ending::Leave | Ending::Finish => self.stuck_at(link),
            Ending::Drop | Ending::Shutdown if link.is_peer_inbox_closed() => Duration::ZERO,
            Ending::Drop => self.stuck_at(link),
            Ending::Shutdown => self.began_at + self.linger,
        }
    }

    /// Returns the time at which the server stops waiting to deliver its goodbye, which tells the
    /// peer that no more messages follow. Call this only if the peer has sent at least one frame,
    /// and has acknowledged all messages.
    fn goodbye_deadline(&self, link: &Outgoing) -> Duration {
        let lacks_goodbye = !link.is_settled();
        match self.ending {
            // Wait until the peer has acknowledged the goodbye or closed its inbox. Also wait if
            // the peer is stopping, because it may restart, and its new process must be told too.
            // Despite `NEVER`, `poll_end` gives up once the peer has been unavailable for `linger`.
            Ending::Leave | Ending::Finish if lacks_goodbye || link.is_peer_stopping() => NEVER,
            Ending::Drop if lacks_goodbye && link.hears_peer() => self.stuck_at(link),
            Ending::Shutdown if lacks_goodbye && link.hears_peer() => self.began_at + self.linger,
            _ => Duration::ZERO,
        }
    }

    /// Returns the time at which the peer counts as stuck, because it has acknowledged nothing new
    /// for `Builder::linger`. Time before the start of the countdown (`began_at`) does not count.
    fn stuck_at(&self, link: &Outgoing) -> Duration {
        self.began_at.max(link.progressed_at()) + self.linger
    }
}
