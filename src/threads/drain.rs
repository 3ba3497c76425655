//! The deadline of a drain, and what a draining server waits for.
//!
//! `Server::drain` has a fixed deadline. By default, the drain of a `Service` has none: the service
//! keeps [asking](super::request::Request::Watch) for the server's [`Waits`], and sets a deadline
//! only when it gives up.

use std::time::Duration;

use crossbeam_channel::Sender;

use crate::id::Pid;
use crate::message::Envelope;
use crate::threads::clock::FOREVER;
use crate::time::Time;

/// How long outboxes and calls wait in each absence of a peer, during a drain without a fixed
/// deadline. That covers a quick restart. A longer wait would delay the save of each service when a
/// whole cluster stops at once, and a supervisor's kill could then come first.
pub(crate) const TIME_TO_RETURN: Duration = Duration::from_secs(2);

/// A drain, which bounds the rest of the server's life.
pub(super) struct Drain {
    pub(super) times_out_at: Time,
    /// Whether the deadline has come before the application ended the server, which therefore shuts
    /// down by itself.
    pub(super) has_timed_out: bool,
    /// Whether the drain has had its deadline from the beginning.
    pub(super) is_fixed: bool,
    /// Until when to wait for a peer that is away already. A fixed drain waits for no peer beyond
    /// this time, because the application needs the rest of the timeout to handle its inbox.
    pub(super) lingers_until: Time,
    /// An unused outbox. A worker may drop the mailbox when its inbox ends, and that must not tell
    /// the peers that this server has finished.
    _placeholder: Sender<Envelope>,
}

/// The peers that a draining server waits for.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    pub(crate) holdups: Vec<Holdup>,
    /// The peers that open calls wait for, in words.
    pub(crate) called: Option<String>,
}

/// A peer that has held up an outbox, a flush or the last messages, and has taken no message since.
///
/// A flush or an outbox that gives up does not end the holdup, because the application may be about
/// to try again. Nor does a fragment, because each process in a crash loop would acknowledge it
/// anew.
#[derive(Debug)]
pub(crate) struct Holdup {
    pub(crate) peer: Pid,
    pub(crate) lasted: Duration,
    pub(crate) activity: PeerActivity,
}

/// What a peer is doing, which decides how long a stop waits for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerActivity {
    Running,
    /// The peer drains or shuts down, so only its next process can take a message.
    Stopping,
    /// The peer is away, or has not stayed for longer than it could in a crash loop.
    Away,
}

impl Holdup {
    pub(crate) fn is_running(&self) -> bool {
        self.activity == PeerActivity::Running
    }

    pub(crate) fn is_up(&self) -> bool {
        self.activity != PeerActivity::Away
    }
}

impl Drain {
    pub(super) fn start(fixed: Option<Duration>, placeholder: Sender<Envelope>, now: Time) -> Self {
        let timeout = fixed.unwrap_or(FOREVER).min(FOREVER);
        Self {
            times_out_at: now + timeout,
            has_timed_out: false,
            is_fixed: fixed.is_some(),
            lingers_until: now + if fixed.is_some() { timeout / 4 } else { TIME_TO_RETURN },
            _placeholder: placeholder,
        }
    }

    /// Returns until when an outbox may wait for a peer that went away, or began to exit, at
    /// `since`.
    pub(super) fn outbox_waits_until(&self, since: Time) -> Time {
        let time_to_return = if self.is_fixed { Duration::ZERO } else { TIME_TO_RETURN };
        self.lingers_until.max(since + time_to_return)
    }

    /// Extends the timeout by `pause`, in which the application was suspended too.
    pub(super) fn handle_pause(&mut self, pause: Duration) {
        self.times_out_at += pause;
        self.lingers_until += pause;
    }
}
