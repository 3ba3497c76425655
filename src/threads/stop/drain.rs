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

/// The time that a draining server allows for a quick restart of a peer. Each time the peer goes
/// away, outboxes and calls wait this long for it. This applies only to a drain without a fixed
/// deadline.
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
    /// When to stop waiting for a peer that was already away when the drain began.
    ///
    /// In a fixed drain, this limit also applies to peers that go away later, and to both outboxes
    /// and calls. The application needs the rest of the timeout to handle its inbox. Under
    /// `OnOutage::Wait`, outboxes ignore this limit.
    pub(crate) lingers_until: Time,
    /// An unused outbox, which ensures that at least one outbox stays open. Once all outboxes are
    /// dropped, a server tells its peers that it has finished for good. That must not happen just
    /// because the application drops its mailbox after the drain has closed the inbox.
    _placeholder: Sender<Envelope>,
}

/// The peers that a draining server waits for.
#[derive(Debug, Default)]
pub(crate) struct DrainWaits {
    pub(crate) blocking_peers: Vec<BlockingPeer>,
    /// The peers for which unfinished calls are waiting. This is text for the log, such as "peer 3
    /// and peer 4".
    pub(crate) called: Option<String>,
}

/// A peer that delays a draining server by not taking its messages.
///
/// The delay begins when an outbox, a flush or the server's ending has to wait for the peer. It
/// ends when a message enters the peer's inbox, or when the peer has no message left to
/// acknowledge.
///
/// The delay does not end when the flush or the outbox gives up, because the application may be
/// about to try again. Nor does it end when the peer acknowledges only a fragment of a message,
/// because a peer in a crash loop would acknowledge the same fragment after each restart.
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
    /// The peer is draining or shutting down, so it takes no more messages until it has restarted.
    Stopping,
    /// The peer is away, or may be in a crash loop. A crash loop is suspected for
    /// `PEER_RESTART_TIME` after the peer has come back or has begun to exit.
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
