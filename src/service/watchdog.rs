//! Decides when a stop gives up. It has no clock and no I/O, so that the simulation can drive it.
//!
//! By default, a stop waits unless it has evidence that something is broken. The library cannot see
//! the progress of the application's code, nor tell a slow peer from a stuck one. So a running peer
//! that takes nothing is no such evidence, and neither is a call that times out.
//!
//! | the stop waits for | it gives up after this long without progress |
//! |---|---|
//! | the application's code, its calls, and a peer that is running | never |
//! | a peer that is stopping too, since two stops can block each other | [`SLOW_PEER_TIMEOUT`] |
//! | a peer that is away, or the goodbyes and optional messages | [`NO_PROGRESS_TIMEOUT`] |
//! | after a failure, the application's code | [`NO_PROGRESS_TIMEOUT`] |
//! | after a failure, any peer that is up | [`SLOW_PEER_TIMEOUT`] |
//!
//! If the stop waits for several peers, the longest of their times applies. *Progress* is a handled
//! message, or a delivery that ends a [`BlockingPeer`].

use std::fmt;
use std::time::Duration;

use crate::id::Pid;
use crate::threads::stop::drain::{BlockingPeer, PEER_RESTART_TIME};

/// A stop that waits for nothing but a dead peer thus ends before Docker's default of 10 s.
pub(crate) const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(8);

/// A healthy peer can take nothing for long, for example while it saves its state in its own stop.
pub(super) const SLOW_PEER_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a save may go on after the stop has given up, unless a signal shows that somebody else
/// will end a process that hangs.
const SAVE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the server goes on after the stop has given up, so that it can still send the declines
/// of the questions that nobody has read.
pub(crate) const LAST_DECLINES_TIME: Duration = Duration::from_millis(500);

/// How long tasks get to end once every `send` and `ask` fails, or once the state is saved. The
/// server needs as long for its last frames.
const GRACE: Duration = Duration::from_secs(1);

/// The state of the application's code.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ApplicationState {
    /// The messages in the inbox, plus those on which a handler has failed. Once the stop has given
    /// up, the inbox is empty.
    pub(crate) unhandled: usize,
    /// Whether `serve` runs, or the inbox holds messages.
    pub(crate) is_handling: bool,
    /// Whether the closure of `run` still runs after its `serve`.
    pub(crate) is_saving: bool,
    /// Whether only the server's shutdown is left.
    pub(crate) has_ended: bool,
    pub(crate) has_failed: bool,
    pub(crate) is_signalled: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum WatchdogAlarm {
    /// This peer is running, and has taken no message for the [`SLOW_PEER_TIMEOUT`]. The stop keeps
    /// waiting for it. This comes at most once.
    SlowPeer(Pid),
    /// The stop gives up. This comes at most once.
    GiveUp(GiveUpCause),
    /// The time that the application's code gets after that has just run out.
    Stuck,
}

/// Why a stop gives up. Its text says what the watchdog has measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GiveUpCause {
    FixedTimeout,
    StoppingPeer(Pid),
    AwayPeer(Pid),
    /// The application has ended, and the server only waits to say goodbye, or to deliver messages
    /// that may be lost.
    Goodbyes,
    /// The application's code has run on for this long without handling a message.
    CodeAfterFailure(Duration),
    PeerAfterFailure(Pid),
}

impl fmt::Display for GiveUpCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slow = SLOW_PEER_TIMEOUT.as_secs();
        let no_progress = NO_PROGRESS_TIMEOUT.as_secs();
        match self {
            Self::FixedTimeout => f.write_str("the `stop_timeout` is over"),
            Self::StoppingPeer(peer) => {
                write!(f, "peer {peer} is stopping too, and took no message for {slow} s")
            }
            Self::AwayPeer(peer) => write!(
                f,
                "after {no_progress} s, peer {peer} is still away, or has been back for less than {} s",
                PEER_RESTART_TIME.as_secs()
            ),
            Self::Goodbyes => {
                write!(f, "only goodbyes and optional messages were left after {no_progress} s")
            }
            Self::CodeAfterFailure(time) => {
                write!(f, "the service has failed, and handled no message for {} s", time.as_secs())
            }
            Self::PeerAfterFailure(peer) => {
                write!(f, "the service has failed, and peer {peer} took no message for {slow} s")
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Watchdog {
    fixed_timeout: Option<Duration>,
    /// The time since the drain began, which is the clock for the other fields.
    now: Duration,
    /// The lowest number of unhandled messages so far.
    unhandled: usize,
    progressed_at: Duration,
    /// The time since then, without the waits for a peer that is up.
    stalled_for: Duration,
    has_reported_slow_peer: bool,
    gave_up_at: Option<Duration>,
    /// The last time since then at which the application had a reason to go on.
    busy_at: Duration,
}

impl Watchdog {
    /// Begins to watch a drain, which may have a fixed timeout from now on.
    pub(crate) fn new(fixed_timeout: Option<Duration>) -> Self {
        Self { fixed_timeout, unhandled: usize::MAX, ..Self::default() }
    }

    /// Lets `step` pass, at the end of which the stop is in this state.
    pub(crate) fn poll(
        &mut self,
        step: Duration,
        application: ApplicationState,
        blocking_peers: &[BlockingPeer],
    ) -> Option<WatchdogAlarm> {
        self.now += step;
        if let Some(gave_up_at) = self.gave_up_at {
            return self.poll_stuck(step, application, gave_up_at).then_some(WatchdogAlarm::Stuck);
        }
        let cause = match self.fixed_timeout {
            Some(timeout) => (self.now >= timeout).then_some(GiveUpCause::FixedTimeout),
            None => self.poll_broken(step, application, blocking_peers),
        };
        if let Some(cause) = cause {
            self.gave_up_at = Some(self.now);
            return Some(WatchdogAlarm::GiveUp(cause));
        }
        self.poll_slow_peer(application, blocking_peers).map(WatchdogAlarm::SlowPeer)
    }

    /// Returns what is broken, once the stop has waited long enough for it.
    fn poll_broken(
        &mut self,
        step: Duration,
        application: ApplicationState,
        blocking_peers: &[BlockingPeer],
    ) -> Option<GiveUpCause> {
        let deciding = deciding_peer(application, blocking_peers);
        self.measure(step, application, deciding);
        let never = None;
        let after_8_s = |cause| (self.stalled_for >= NO_PROGRESS_TIMEOUT).then_some(cause);
        let after_60_s =
            |cause| (self.now >= self.progressed_at + SLOW_PEER_TIMEOUT).then_some(cause);

        let is_healthy = !application.has_failed;
        match deciding {
            None if is_healthy && !application.has_ended => never,
            Some(_) if is_healthy && blocking_peers.iter().any(BlockingPeer::is_running) => never,
            Some(blocking_peer) if is_healthy && blocking_peer.is_up() => {
                after_60_s(GiveUpCause::StoppingPeer(blocking_peer.pid))
            }
            Some(blocking_peer) if !blocking_peer.is_up() => {
                after_8_s(GiveUpCause::AwayPeer(blocking_peer.pid))
            }
            None if application.has_ended => after_8_s(GiveUpCause::Goodbyes),

            // The service has failed.
            None => after_8_s(GiveUpCause::CodeAfterFailure(NO_PROGRESS_TIMEOUT)),
            Some(blocking_peer) if blocking_peer.lasted >= SLOW_PEER_TIMEOUT => {
                after_60_s(GiveUpCause::PeerAfterFailure(blocking_peer.pid))
            }
            // The peer takes messages, but a thread sends them without end.
            Some(_) => after_60_s(GiveUpCause::CodeAfterFailure(SLOW_PEER_TIMEOUT)),
        }
    }

    /// Advances the two times without progress, or restarts them.
    fn measure(
        &mut self,
        step: Duration,
        application: ApplicationState,
        deciding: Option<&BlockingPeer>,
    ) {
        match deciding {
            Some(blocking_peer) if blocking_peer.is_up() => {
                self.measure_peer(application, blocking_peer)
            }
            None if !application.has_failed && !application.has_ended => {
                self.record_progress(self.now)
            }
            _ => self.stalled_for += step,
        }
        if application.unhandled < self.unhandled {
            self.unhandled = application.unhandled;
            self.record_progress(self.now);
        }
    }

    fn measure_peer(&mut self, application: ApplicationState, blocking_peer: &BlockingPeer) {
        // A holdup begins anew after each delivery. But nobody else may end a service that has
        // failed, so a thread that sends without end must not keep it alive.
        let began_at = self.now.saturating_sub(blocking_peer.lasted);
        let counts = !application.has_failed || application.is_handling || application.has_ended;
        if counts && began_at > self.progressed_at {
            self.record_progress(began_at);
        }
        // The minute begins only when this peer stops, or the service fails.
        if blocking_peer.is_running() && !application.has_failed {
            self.progressed_at = self.now;
        }
    }

    fn record_progress(&mut self, at: Duration) {
        self.progressed_at = at;
        self.stalled_for = Duration::ZERO;
    }

    /// Returns the first running peer that holds up a stop without a limit for long.
    fn poll_slow_peer(
        &mut self,
        application: ApplicationState,
        blocking_peers: &[BlockingPeer],
    ) -> Option<Pid> {
        if self.has_reported_slow_peer || self.fixed_timeout.is_some() || application.has_failed {
            return None;
        }
        let slow =
            blocking_peers.iter().find(|it| it.is_running() && it.lasted >= SLOW_PEER_TIMEOUT)?;
        self.has_reported_slow_peer = true;
        Some(slow.pid)
    }

    /// Returns whether the application's code has just used up its time after the stop gave up.
    fn poll_stuck(
        &mut self,
        step: Duration,
        application: ApplicationState,
        gave_up_at: Duration,
    ) -> bool {
        let may_save = application.is_signalled || self.now < gave_up_at + SAVE_TIMEOUT;
        // A handler that has kept failing is likely to return, as from a timeout of its
        // database. An exit would lose the messages that the error of `run` can hand over.
        let may_fail = application.unhandled > 0 && self.now < gave_up_at + NO_PROGRESS_TIMEOUT;
        let is_busy = application.is_saving && may_save || application.is_handling && may_fail;
        if is_busy && self.fixed_timeout.is_none() {
            self.busy_at = self.now;
        }
        let stuck_at = self.busy_at.max(gave_up_at + LAST_DECLINES_TIME) + GRACE;
        self.now - step < stuck_at && stuck_at <= self.now
    }
}

/// Returns the holdup by which the stop measures its progress. A peer that is away decides only if
/// no other holds up the stop.
///
/// Among the peers that are up, the longest holdup decides, because a thread that keeps sending to
/// a healthy peer must not hide a stuck one. But the last messages are finite, and so worth waiting
/// for while any peer takes them.
fn deciding_peer(
    application: ApplicationState,
    blocking_peers: &[BlockingPeer],
) -> Option<&BlockingPeer> {
    let up = blocking_peers.iter().filter(|blocking_peer| blocking_peer.is_up());
    let of_peer_that_is_up = if application.has_ended {
        up.min_by_key(|it| it.lasted)
    } else {
        up.max_by_key(|it| it.lasted)
    };
    of_peer_that_is_up.or(blocking_peers.first())
}

#[cfg(test)]
mod tests;
