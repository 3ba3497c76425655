//! The rules by which a server ends. `docs/ending.md` states them for users, and `ARCHITECTURE.md`
//! has a sequence diagram.
//!
//! [`Ending`] lists the ways to end a server. In all of them, the server closes its outboxes, sends
//! what they held, and then sends each peer a goodbye.
//!
//! In the input thread, `InboxEndTimer` decides when the inbox ends if the application has only
//! dropped its outboxes. In the output thread, [`EndingTimer`] decides how long the server waits
//! for each peer. Both give up on a peer that has been [unavailable](AbsenceTimer) for
//! `Builder::linger`. In a drain, the [`DrainDeadlines`] also bound every wait.

use std::time::Duration;

use crate::link::OutgoingLink;
use crate::link::frame::ServerPhase;
use crate::threads::stop::drain::DrainDeadlines;
use crate::time::Time;

/// The minimum timeout for a peer to confirm this server's last acknowledgement. A longer
/// `Builder::linger` extends the timeout.
///
/// An ending server tells each peer which messages it has received, and waits for a confirmation.
/// An uninformed peer would send those messages again after this server restarts.
const MIN_CONFIRMATION_TIME: Duration = Duration::from_secs(1);

/// How long an ending may wait for the peers even if the drain has already timed out. This gives
/// the server's last acknowledgement time to reach them.
///
/// A stop may exceed the timeout of its drain by one second. This wait takes one half of that
/// second, and closing the connections can take the other.
const LAST_FRAMES_TIME: Duration = Duration::from_millis(500);

/// The way in which the application ends a server. This can change while the server is ending:
/// `Leave` becomes `Shutdown` if the application drops its outboxes and later calls `shutdown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Ending {
    /// All outboxes were dropped, and are empty.
    Leave,
    /// The application has called `finish`.
    Finish,
    /// The application has dropped the server.
    Drop,
    /// The application has called `shutdown`, or a drain has timed out.
    Shutdown,
    /// The application has dropped the server in a panic.
    Panic,
}

impl Ending {
    pub(crate) fn closes_inbox(self) -> bool {
        self != Self::Leave
    }

    /// Returns what to tell the peers: that this server has finished for good, or is only shutting
    /// down.
    pub(crate) fn phase(self) -> ServerPhase {
        match self {
            Self::Leave | Self::Finish => ServerPhase::Finished,
            Self::Drop | Self::Shutdown | Self::Panic => ServerPhase::ShuttingDown,
        }
    }
}

/// Measures how long a peer has been unable to send or receive. After `Builder::linger`, the peer
/// is *lost*: this server no longer waits for it before exiting.
///
/// Each peer has three timers of this type: `PeerSender::absence`, `PeerSender::departure` and
/// `PeerReceiver::absence`. The table in the [parent module](super) compares them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AbsenceTimer {
    linger: Duration,
    since: Option<Time>,
}

impl AbsenceTimer {
    pub(crate) fn new(linger: Duration) -> Self {
        Self { linger, since: None }
    }

    /// Starts the timer, unless it is running already.
    pub(crate) fn start(&mut self, now: Time) {
        self.since.get_or_insert(now);
    }

    pub(crate) fn reset(&mut self) {
        self.since = None;
    }

    /// Extends the wait for the peer by `suspension`, the time for which this server was suspended.
    /// This server could not have noticed the peer coming back during that time.
    pub(crate) fn handle_suspension(&mut self, suspension: Duration) {
        self.since = self.since.map(|since| since + suspension);
    }

    /// Returns the time at which this server will stop waiting for an unavailable peer to come
    /// back, or [`Time::NEVER`] if the peer is available.
    pub(crate) fn lost_at(&self) -> Time {
        self.since.map_or(Time::NEVER, |since| since + self.linger)
    }
}

/// Decides when the output thread of an ending server exits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EndingTimer {
    pub(crate) ending: Ending,
    /// What this server's last message tells the peers: that it has finished for good, or that it
    /// is shutting down and may restart. That message cannot be revoked, so this field stays the
    /// same even if `ending` changes.
    pub(crate) phase: ServerPhase,
    /// Whether the server was already draining when the current `ending` began. A drain that begins
    /// later only adds its deadline, and does not change which wait applies to each peer.
    has_drained: bool,
    linger: Duration,
    heartbeat: Duration,
    began_at: Time,
    /// When the output thread learned that this server's inbox is closed. From then on, the peers
    /// have a limited time to confirm this server's last acknowledgement: see
    /// `MIN_CONFIRMATION_TIME`.
    inbox_closed_at: Option<Time>,
}

/// What an [`EndingTimer`] needs to know about one peer.
#[derive(Clone, Copy)]
pub(crate) struct AwaitedPeer<'a> {
    pub(crate) link: &'a OutgoingLink,
    pub(crate) absence: AbsenceTimer,
    /// Runs while the peer is silent, is shutting down, or has no open inbox. Unlike `absence`,
    /// this timer does not start merely because this server's frames fail to reach the peer.
    pub(crate) departure: AbsenceTimer,
    /// Whether an attempt to connect to the peer has failed since this server began to end.
    pub(crate) has_failed_to_connect: bool,
}

/// How long an ending server waits for a peer, from the shortest wait to the longest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WaitPolicy {
    NoWait,
    /// Wait while the peer makes progress. Give up once a heartbeat interval passes without a new
    /// acknowledgement.
    WhileMoving,
    /// Wait for the linger time, counted from the start of the ending.
    Linger,
    /// Wait while the peer makes progress. Give up once the linger time passes without a new
    /// acknowledgement.
    UntilStuck,
    /// Wait until the peer is lost, which means that it has been away for the linger time. All
    /// shorter waits also end when the peer is lost.
    UntilLost,
    /// Wait until both the ending and the peer's *departure* have lasted for the linger time. A
    /// departure lasts while the peer is silent, is shutting down, or has no open inbox.
    ///
    /// Only this policy waits for a peer that is already lost, in case that peer is just
    /// restarting.
    UntilDeparted,
}

impl EndingTimer {
    pub(crate) fn start(
        ending: Ending,
        phase: ServerPhase,
        linger: Duration,
        heartbeat: Duration,
        now: Time,
    ) -> Self {
        Self {
            ending,
            phase,
            has_drained: false,
            linger,
            heartbeat,
            began_at: now,
            inbox_closed_at: None,
        }
    }

    /// Changes how the server ends, for example because the application calls `shutdown` after it
    /// has dropped its outboxes. The time limits of the new `ending` count from `now`.
    pub(crate) fn switch_to(&mut self, ending: Ending, has_drained: bool, now: Time) {
        self.ending = ending;
        self.has_drained = has_drained;
        self.began_at = now;
    }

    /// Extends the deadlines by `suspension`, the time for which this server was suspended.
    pub(crate) fn handle_suspension(&mut self, suspension: Duration) {
        self.began_at += suspension;
        self.inbox_closed_at = self.inbox_closed_at.map(|at| at + suspension);
    }

    /// Returns the time at which the server will stop waiting for its peers, if nothing changes.
    /// Call this only after the inbox has closed, because a server must keep running while its
    /// inbox is open.
    pub(crate) fn poll_end<'a>(
        &mut self,
        peers: impl Iterator<Item = AwaitedPeer<'a>>,
        drain: Option<&DrainDeadlines>,
        now: Time,
    ) -> Time {
        let closed_at = *self.inbox_closed_at.get_or_insert(now);
        let mut end = Time::START;
        for peer in peers {
            end = end.max(self.gives_up_at(peer, self.wait_policy(peer)));
            if peer.link.peer().lacks_confirmation_of_last_ack() {
                end = end.max(closed_at + self.linger.max(MIN_CONFIRMATION_TIME));
            }
        }
        let deadline = drain.map_or(Time::NEVER, |drain| drain.times_out_at);
        end.min(deadline.max(self.began_at + LAST_FRAMES_TIME))
    }

    fn gives_up_at(&self, peer: AwaitedPeer<'_>, wait_policy: WaitPolicy) -> Time {
        let lost_at = peer.absence.lost_at();
        let progressed_at = self.began_at.max(peer.link.peer().progressed_at());
        let lingered_at = self.began_at + self.linger;
        match wait_policy {
            WaitPolicy::UntilDeparted => peer.departure.lost_at().max(lingered_at),
            WaitPolicy::UntilLost => lost_at,
            WaitPolicy::UntilStuck => lost_at.min(progressed_at + self.linger),
            WaitPolicy::Linger => lost_at.min(lingered_at),
            WaitPolicy::WhileMoving => lost_at.min(progressed_at + self.heartbeat.min(self.linger)),
            WaitPolicy::NoWait => Time::START,
        }
    }

    /// Returns how long to wait for a peer. After three special cases, the general rule takes the
    /// shorter of two waits: `needed_wait`, which depends on what the peer has not acknowledged,
    /// and `allowed_wait`, which depends on how this server ends.
    fn wait_policy(&self, peer: AwaitedPeer<'_>) -> WaitPolicy {
        let link = peer.link;
        if link.peer().acknowledges_falsely() {
            // The peer acknowledges data that was never sent. It might stay up for ever and never
            // send a valid acknowledgement, so the wait needs a fixed limit.
            return WaitPolicy::Linger;
        }
        if self.is_graceful() && link.streams().has_unacknowledged_ordinary() {
            // The unacknowledged messages may be the results of inputs that this server handled
            // during its drain. Nobody will resend those inputs, so the results cannot be produced
            // again. They are worth a long wait, even if the peer is stuck or restarting.
            return WaitPolicy::UntilDeparted;
        }
        if !link.streams().has_unacknowledged() && link.peer().process().is_none() {
            // No frame has ever arrived from the peer, and no message waits for it. The peer is
            // probably not running, so stop waiting after one failed attempt to connect.
            return if peer.has_failed_to_connect {
                WaitPolicy::NoWait
            } else {
                WaitPolicy::Linger
            };
        }
        needed_wait(link).min(self.allowed_wait(peer))
    }

    /// Returns the longest wait that this ending allows for a peer.
    fn allowed_wait(&self, AwaitedPeer { link, absence, .. }: AwaitedPeer<'_>) -> WaitPolicy {
        let streams = link.streams();
        let is_present = absence.since.is_none();
        match self.ending {
            Ending::Leave | Ending::Finish => WaitPolicy::UntilLost,
            _ if !may_acknowledge(link) => WaitPolicy::NoWait,
            _ if self.is_graceful()
                && is_present
                && streams.has_unacknowledged_worth_any_wait() =>
            {
                WaitPolicy::UntilLost
            }
            // Each remaining message has `or_return`, or is a response to a peer that is away.
            // Giving up on such a message does not count as a loss. So keep the wait short, because
            // no peer can deliver messages to this server while it is stopping.
            _ if self.is_graceful() && streams.has_unacknowledged() => WaitPolicy::WhileMoving,
            // Only the goodbye is unacknowledged. A peer that cannot hear this server will never
            // acknowledge it, so limit the wait rather than use up the rest of the drain's time.
            _ if self.is_graceful() => WaitPolicy::UntilStuck,
            Ending::Drop => WaitPolicy::UntilStuck,
            Ending::Shutdown | Ending::Panic => WaitPolicy::Linger,
        }
    }

    /// Returns whether the longer waits of a drained server apply. They do not apply after a panic,
    /// so that the process exits soon and can be restarted.
    fn is_graceful(&self) -> bool {
        self.has_drained && self.ending != Ending::Panic
    }
}

/// Returns how long a peer is worth waiting for. That depends on what it has not acknowledged yet:
/// messages, only the goodbye, or nothing.
fn needed_wait(link: &OutgoingLink) -> WaitPolicy {
    let lifecycle = link.lifecycle();
    if link.streams().has_unacknowledged_worth_any_wait() {
        WaitPolicy::UntilLost
    } else if link.streams().has_unacknowledged() {
        WaitPolicy::UntilStuck
    } else if !lifecycle.is_settled() || lifecycle.awaits_successor(link.peer()) {
        WaitPolicy::UntilLost
    } else {
        WaitPolicy::NoWait
    }
}

/// Returns whether to expect a further acknowledgement from the peer's current process.
///
/// If messages are unacknowledged, one is expected even from a silent peer, because the silence may
/// be just a network fault. If only the goodbye is unacknowledged, the peer must still be heard.
fn may_acknowledge(link: &OutgoingLink) -> bool {
    if link.streams().has_unacknowledged() {
        !link.peer().is_inbox_closed()
    } else {
        !link.lifecycle().is_settled() && link.peer().is_heard()
    }
}

#[cfg(test)]
mod tests;
