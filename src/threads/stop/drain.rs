//! The deadline of a drain, and what a draining server waits for.
//!
//! `Server::drain` has a fixed deadline. By default, the drain of a `Service` has none: the service
//! keeps [asking](crate::threads::channels::output_request::OutputRequest::ReportWaits) for the
//! server's [`DrainWaits`], and sets a deadline only when it gives up.

use std::time::Duration;

use crossbeam_channel::Sender;

use crate::id::Pid;
use crate::message::Envelope;
use crate::threads::timing::clock::FOREVER;
use crate::time::Time;

/// How long outboxes and calls wait for a peer each time that the peer goes away, during a drain
/// without a fixed deadline. That is enough for a quick restart of the peer.
///
/// The wait must be short. When a whole cluster stops at once, each service waits this long before
/// it saves its state, and a process manager could kill it meanwhile.
pub(crate) const PEER_RESTART_TIME: Duration = Duration::from_secs(2);

/// The deadlines of a drain that has begun. They limit every later wait of the server.
pub(crate) struct DrainDeadlines {
    pub(crate) times_out_at: Time,
    /// Whether `times_out_at` was reached before the application ended the server. The server then
    /// shuts down by itself.
    pub(crate) has_timed_out: bool,
    /// Whether the drain was started with a timeout, which makes it a *fixed* drain. Any other
    /// drain gets a deadline only from `OutputRequest::LimitDrain`.
    pub(crate) is_fixed: bool,
    /// When to stop waiting for a peer that was already away when the drain began. In a fixed
    /// drain, outboxes and calls wait for no absent peer beyond this time, because the application
    /// needs the rest of the timeout to handle its inbox. Under `OnOutage::Wait`, outboxes ignore
    /// this time.
    pub(crate) lingers_until: Time,
    /// An unused outbox, which keeps the server from finishing. The application may drop its
    /// mailbox when the inbox ends. If that dropped the last outbox, the server would tell its
    /// peers that it has finished for good.
    _placeholder: Sender<Envelope>,
}

/// The peers that a draining server waits for.
#[derive(Debug, Default)]
pub(crate) struct DrainWaits {
    pub(crate) blocking_peers: Vec<BlockingPeer>,
    /// The peers that open calls wait for, as text for the log, such as "peer 3 and peer 4".
    pub(crate) called: Option<String>,
}

/// A peer that delays a draining server: an outbox, a flush or the server's ending has had to wait
/// for the peer, and no message has entered the peer's inbox since.
///
/// The peer still counts as delaying the server after the flush or the outbox has given up, because
/// the application may be about to try again. Only a whole message ends the delay. An acknowledged
/// fragment does not, because each process of a peer in a crash loop would acknowledge that
/// fragment anew.
#[derive(Debug)]
pub(crate) struct BlockingPeer {
    pub(crate) pid: Pid,
    pub(crate) lasted: Duration,
    pub(crate) activity: PeerActivity,
}

/// What a peer is doing, which decides how long a stop waits for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerActivity {
    Running,
    /// The peer drains or shuts down, so only its next process can take a message.
    Stopping,
    /// The peer is away. A peer also counts as away if it came back, or began to exit, less than
    /// `PEER_RESTART_TIME` ago, because it may be in a crash loop.
    Away,
}

impl BlockingPeer {
    pub(crate) fn is_running(&self) -> bool {
        self.activity == PeerActivity::Running
    }

    pub(crate) fn is_up(&self) -> bool {
        self.activity != PeerActivity::Away
    }
}

impl DrainDeadlines {
    pub(crate) fn start(fixed: Option<Duration>, placeholder: Sender<Envelope>, now: Time) -> Self {
        let timeout = fixed.unwrap_or(FOREVER).min(FOREVER);
        Self {
            times_out_at: now + timeout,
            has_timed_out: false,
            is_fixed: fixed.is_some(),
            lingers_until: now + if fixed.is_some() { timeout / 4 } else { PEER_RESTART_TIME },
            _placeholder: placeholder,
        }
    }

    /// Returns the time at which an outbox must stop waiting for a peer. `since` is the time at
    /// which the peer went away or began to exit.
    pub(crate) fn outbox_waits_until(&self, since: Time) -> Time {
        let restart_time = if self.is_fixed { Duration::ZERO } else { PEER_RESTART_TIME };
        self.lingers_until.max(since + restart_time)
    }

    /// Postpones the drain's deadlines by the length of a suspension of this process, because the
    /// application could not handle its inbox during that time.
    pub(crate) fn handle_suspension(&mut self, suspension: Duration) {
        self.times_out_at += suspension;
        self.lingers_until += suspension;
    }
}
