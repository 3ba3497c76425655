//! The deadline of a drain, and the progress that moves it.
//!
//! `Server::drain` has a fixed deadline. By default, a `Service` instead sends [`Renewal`]s, and
//! the timeout then begins anew at each progress:
//!
//! | progress | seen by | why it is finite |
//! |---|---|---|
//! | a message leaves the inbox | the service | nothing more enters the inbox |
//! | a delivery that the application waits for, while messages remain to be handled | the output thread | [`Drain::counts_sends_until`] |
//! | a delivery of the last ordinary messages, while the inbox still drains | the output thread | the outboxes are closed |
//!
//! A *delivery* is a message that enters a peer's inbox. A fragment is none, because each new
//! process of a peer in a crash loop would acknowledge it again.

use std::time::Duration;

use crossbeam_channel::{Sender, TrySendError};

use crate::link::Outgoing;
use crate::message::Envelope;
use crate::threads::clock::FOREVER;
use crate::time::Time;

/// A call of `Server::drain`, which gives the rest of the server's life a deadline.
pub(super) struct Drain {
    pub(super) times_out_at: Time,
    /// Whether the deadline has come before the application ended the server, which therefore shuts
    /// down by itself.
    pub(super) has_timed_out: bool,
    /// Until when an outbox or a call may wait for a peer that is away. The application needs the
    /// rest of the timeout to handle its inbox. Progress does not move this time, or each message
    /// in the inbox could wait for a dead peer anew.
    pub(super) lingers_until: Time,
    /// Whether the server has begun to stop, and its inbox still drains.
    pub(super) is_prolonged: bool,
    /// The latest renewal, or `None` while the deadline is fixed.
    renewal: Option<Renewal>,
    /// One timeout after the inbox last shrank. While the application runs, only the deliveries of
    /// messages that were queued by then are progress, because a thread may send without end.
    counts_sends_until: Time,
    /// An unused outbox. A worker may drop the mailbox when its inbox ends, and that must not tell
    /// the peers that this server has finished.
    _placeholder: Sender<Envelope>,
}

/// Tells a drain that it may go on for as long as it makes progress. A service sends one as its
/// drain begins, and another whenever its inbox has shrunk.
#[derive(Debug)]
pub(crate) struct Renewal {
    /// How long the drain may go on after each progress.
    pub(crate) timeout: Duration,
    /// How long ago the stop began, or the inbox last shrank.
    pub(crate) age: Duration,
    /// Signals the deliveries that are progress while the application runs. The service
    /// disconnects this channel once no message remains to be handled, and then none is.
    pub(crate) deliveries: Sender<()>,
}

impl Drain {
    pub(super) fn start(timeout: Duration, placeholder: Sender<Envelope>, now: Time) -> Self {
        let timeout = timeout.min(FOREVER);
        Self {
            times_out_at: now + timeout,
            has_timed_out: false,
            lingers_until: now + timeout / 4,
            is_prolonged: false,
            renewal: None,
            counts_sends_until: now,
            _placeholder: placeholder,
        }
    }

    pub(super) fn renew(&mut self, renewal: Renewal, now: Time) {
        self.counts_sends_until = now + renewal.timeout.saturating_sub(renewal.age);
        self.postpone(self.counts_sends_until);
        self.renewal = Some(renewal);
    }

    /// Handles a delivery to the peer of `link`. `is_awaited` says whether the application waits for
    /// that peer, in a `send` or a `flush`.
    pub(super) fn handle_delivery(
        &mut self,
        link: &Outgoing,
        is_awaited: impl FnOnce() -> bool,
        now: Time,
    ) {
        let Some(Renewal { timeout, deliveries, .. }) = &self.renewal else { return };
        if self.is_prolonged {
            if !link.streams().has_unacknowledged_ordinary() {
                return;
            }
        } else {
            let counts = link.streams().oldest().is_some_and(|at| at <= self.counts_sends_until);
            if !counts || !is_awaited() {
                return;
            }
            if deliveries.try_send(()) == Err(TrySendError::Disconnected(())) {
                return;
            }
        }
        self.postpone(now + *timeout);
    }

    fn postpone(&mut self, deadline: Time) {
        if !self.has_timed_out {
            self.times_out_at = self.times_out_at.max(deadline);
        }
    }

    /// Extends the timeout by `pause`, in which the application was suspended too.
    pub(super) fn handle_pause(&mut self, pause: Duration) {
        self.times_out_at += pause;
        self.lingers_until += pause;
        self.counts_sends_until += pause;
    }
}
