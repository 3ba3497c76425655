//! Decides how long a server that ends waits for each peer.
//!
//! Each [`Ending`] closes the outboxes, sends what they held, and then says goodbye to each peer.
//! The endings differ as follows:
//!
//! | ending | the inbox | peers learn | waits for a peer that lacks messages | or only the goodbye |
//! |---|---|---|---|---|
//! | `Leave` | [ends by itself](super::input) | finished | without a limit | the same, also across a restart |
//! | `Finish` | closes | finished | without a limit | the same, also across a restart |
//! | `Drop` | closes | finished | for the linger time after its last progress | the same, if it is heard |
//! | `Shutdown` | closes | stopping | for the linger time, unless its inbox is closed | the same, if it is heard |
//!
//! Two rules apply to all of them:
//!
//! - No ending waits for a peer that is [lost](super::absence::Absence).
//! - Once the inbox is closed, the peers get the linger time to confirm its final acknowledgement.
//!   Otherwise they would take messages for undelivered that have entered the inbox.
//!
//! The output thread ends when the inbox is closed and no peer is worth waiting for. The input
//! thread then sees its control channel disconnect, and ends too.

use std::time::Duration;

use crate::link::Outgoing;
use crate::link::frame::Phase;
use crate::threads::clock::NEVER;
use crate::threads::output::peer_sender::PeerSender;

/// The least time that peers get to confirm the final acknowledgement, however short the linger
/// time is. Without it, a restart with no linger time would repeat messages.
const MIN_PARTING: Duration = Duration::from_secs(1);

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
    pub(crate) fn closes_inbox(self) -> bool {
        self != Self::Leave
    }

    fn phase(self) -> Phase {
        match self {
            Self::Leave | Self::Finish | Self::Drop => Phase::Finished,
            Self::Shutdown => Phase::Stopping,
        }
    }
}

/// The one command that the application sends to the output thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    End(Ending),
    /// Ends both threads at once, as if the process was killed.
    #[cfg(feature = "testing")]
    Abort,
}

/// The deadlines of a server that ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Countdown {
    pub(crate) ending: Ending,
    /// What the peers are told. The first ending decides that, since a goodbye cannot be revoked.
    pub(crate) phase: Phase,
    linger: Duration,
    began_at: Duration,
    /// When the output thread learned that the inbox is closed.
    inbox_closed_at: Option<Duration>,
}

impl Countdown {
    pub(crate) fn start(ending: Ending, linger: Duration, now: Duration) -> Self {
        Self { ending, phase: ending.phase(), linger, began_at: now, inbox_closed_at: None }
    }

    /// Continues with another ending, whose time starts now.
    pub(crate) fn switch_to(&mut self, ending: Ending, now: Duration) {
        self.ending = ending;
        self.began_at = now;
    }

    /// Extends the deadlines by `pause`, the time for which the process was paused.
    pub(crate) fn handle_pause(&mut self, pause: Duration) {
        self.began_at += pause;
        self.inbox_closed_at = self.inbox_closed_at.map(|at| at + pause);
    }

    /// Returns when the server ends, unless something changes.
    pub(crate) fn poll_end(&mut self, peers: &[PeerSender], now: Duration) -> Duration {
        if !peers.iter().all(|peer| peer.link.has_final_ack()) {
            return NEVER;
        }
        let closed_at = *self.inbox_closed_at.get_or_insert(now);
        let mut end = Duration::ZERO;
        for peer in peers {
            end = end.max(self.delivery_deadline(&peer.link).min(peer.lost_at()));
            if peer.link.is_parting() {
                end = end.max(closed_at + self.linger.max(MIN_PARTING));
            }
        }
        end
    }

    /// Looks up the peer in the table of this module.
    fn delivery_deadline(&self, link: &Outgoing) -> Duration {
        let lacks_messages = link.has_unacknowledged();
        let is_awaited = lacks_messages || !link.is_settled() && link.hears_peer();
        // The next process of a peer that has stopped needs a goodbye of its own.
        let lacks_goodbye = !link.is_settled() || link.expects_restart();
        match self.ending {
            Ending::Leave | Ending::Finish if lacks_messages || lacks_goodbye => NEVER,
            Ending::Drop if is_awaited => self.began_at.max(link.progressed_at()) + self.linger,
            Ending::Shutdown if is_awaited && !link.is_closed() => self.began_at + self.linger,
            _ => Duration::ZERO,
        }
    }
}
