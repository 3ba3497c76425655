//! Decides when a stop gives up. It has no clock and no I/O, so that the simulation can drive it.
//!
//! By default, a stop waits unless it has evidence that something is broken. The library cannot see
//! the progress of the application's code, nor tell a slow peer from a stuck one. So the stop keeps
//! waiting even if a running peer takes no messages, or if a call times out.
//!
//! | the stop waits for | it gives up after this long without progress |
//! |---|---|
//! | the application's code, the calls on which it blocks, and a peer that is running | never |
//! | a peer that is stopping too, since two stops can block each other | [`SLOW_PEER_TIMEOUT`] |
//! | a peer that is away, or has been back for less than `PEER_RESTART_TIME` | [`NO_PROGRESS_TIMEOUT`] |
//! | only the goodbyes and messages with `or_return`, once the application has ended | [`NO_PROGRESS_TIMEOUT`] |
//! | after a failure, the application's code | [`NO_PROGRESS_TIMEOUT`] |
//! | after a failure, any peer that is up | [`SLOW_PEER_TIMEOUT`] |
//!
//! If the stop waits for several peers, the longest of their times applies. *Progress* means that
//! the application handles a message, or that a [`BlockingPeer`] takes one.

use std::fmt;
use std::time::Duration;

use crate::id::Pid;
use crate::threads::stop::drain::{BlockingPeer, PEER_RESTART_TIME};

/// How long a stop may go without progress while it waits for something that is probably broken,
/// such as a peer that is away. The module's header lists the cases.
///
/// By default, Docker kills a container 10 s after asking it to stop. This timeout is shorter, so
/// that a stop that waits only for a dead peer ends in time.
pub(crate) const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a stop may go without progress while it waits for a peer that is stopping too. After a
/// failure of the service, the limit also applies to a running peer.
///
/// The timeout is long because a healthy peer may take no messages for a while, for example while
/// it saves its state in its own stop.
pub(super) const SLOW_PEER_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the application may keep saving its state after a stop without a fixed timeout has
/// given up. The limit does not apply after a signal, because the sender of the signal can kill a
/// process that hangs.
const SAVE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the server keeps running after the stop has given up. The service declines the unread
/// questions when it gives up, and the server needs this time to send the declines.
pub(crate) const LAST_DECLINES_TIME: Duration = Duration::from_millis(500);

/// How long the tasks get to return after the drain has timed out, before they are reported as
/// stuck. The timeout unblocks them, because it makes every `send` and `ask` fail. The server needs
/// just as long to send its last frames.
///
/// If `poll_stuck` grants the application extra time, for example to save its state, this period
/// follows the extra time.
const GRACE: Duration = Duration::from_secs(1);

/// The state of the application's code.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ApplicationState {
    /// The number of messages that wait in the inbox, plus those on which a handler has failed
    /// (`ServiceInbox::failed`). When the stop gives up, the supervisor empties the inbox, so only
    /// the failed messages count from then on.
    pub(crate) unhandled: usize,
    /// Whether `serve` runs, or the inbox holds messages.
    pub(crate) is_handling: bool,
    /// Whether the closure of `run` is still running although its `serve` has returned. The closure
    /// is then assumed to be saving the application's state.
    pub(crate) is_saving: bool,
    /// Whether all tasks have ended, so that only the server's shutdown is left.
    pub(crate) has_ended: bool,
    pub(crate) has_failed: bool,
    pub(crate) is_signalled: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum WatchdogAlarm {
    /// This peer is running, and has taken no message for the [`SLOW_PEER_TIMEOUT`]. The stop keeps
    /// waiting for it. The watchdog raises this alarm at most once.
    SlowPeer(Pid),
    /// The stop gives up. The watchdog raises this alarm at most once.
    GiveUp(GiveUpCause),
    /// The application's code is overdue. It gets a limited time to return after `GiveUp`, and that
    /// time has just run out.
    Stuck,
}

/// Why a stop gives up. The `Display` text says what the watchdog has measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GiveUpCause {
    FixedTimeout,
    StoppingPeer(Pid),
    AwayPeer(Pid),
    /// The application has ended, and the server only waits to say goodbye, or to deliver messages
    /// that were sent with `or_return`.
    Goodbyes,
    /// The service has failed, and its code has kept running for this long without handling a
    /// message.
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
    /// The time since the drain began. The fields that end in `_at` are times on this clock.
    now: Duration,
    /// The lowest number of unhandled messages so far.
    unhandled: usize,
    progressed_at: Duration,
    /// The time without progress that counts towards `NO_PROGRESS_TIMEOUT`. It stands still while a
    /// peer that is up blocks the stop, and only `record_progress` resets it.
    stalled_for: Duration,
    has_reported_slow_peer: bool,
    gave_up_at: Option<Duration>,
    /// When `poll_stuck` last extended the application's deadline to return. It does so while the
    /// application saves its state, or while a handler that has failed before is still running.
    busy_at: Duration,
}

impl Watchdog {
    /// Creates the watchdog for a drain that begins now. `fixed_timeout` counts from this moment.
    pub(crate) fn new(fixed_timeout: Option<Duration>) -> Self {
        Self { fixed_timeout, unhandled: usize::MAX, ..Self::default() }
    }

    /// Advances the watchdog's clock by `step`, and returns the alarm that is due, if any.
    /// `application` and `blocking_peers` describe the stop at the end of the step.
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

    /// Applies the table in the module's header. Returns the cause for giving up, or `None` if the
    /// stop should keep waiting.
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

            // The remaining arms apply only to a service that has failed.
            None => after_8_s(GiveUpCause::CodeAfterFailure(NO_PROGRESS_TIMEOUT)),
            Some(blocking_peer) if blocking_peer.lasted >= SLOW_PEER_TIMEOUT => {
                after_60_s(GiveUpCause::PeerAfterFailure(blocking_peer.pid))
            }
            // The peer has blocked the stop only briefly, so it is not the cause. Instead, a thread
            // of the application keeps sending without end.
            Some(_) => after_60_s(GiveUpCause::CodeAfterFailure(SLOW_PEER_TIMEOUT)),
        }
    }

    /// Updates `progressed_at` and `stalled_for` for one step. `deciding` is the result of
    /// `deciding_peer`.
    fn measure(
        &mut self,
        step: Duration,
        application: ApplicationState,
        deciding: Option<&BlockingPeer>,
    ) {
        match deciding {
            Some(blocking_peer) if blocking_peer.is_up() => {
                self.measure_peer(application, blocking_peer);
            }
            None if !application.has_failed && !application.has_ended => {
                self.record_progress(self.now);
            }
            _ => self.stalled_for += step,
        }
        if application.unhandled < self.unhandled {
            self.unhandled = application.unhandled;
            self.record_progress(self.now);
        }
    }

    fn measure_peer(&mut self, application: ApplicationState, blocking_peer: &BlockingPeer) {
        // `began_at` is when the current wait for the peer began. Each delivery to the peer ends a
        // wait, so a `began_at` after `progressed_at` shows new progress.
        //
        // After a failure, a delivery counts as progress only while the service handles its inbox,
        // or once all its tasks have ended. Otherwise a thread that never stops sending could
        // prolong the stop for ever. A failed service stops without being told to, so there may be
        // no one to kill it.
        let began_at = self.now.saturating_sub(blocking_peer.lasted);
        let counts = !application.has_failed || application.is_handling || application.has_ended;
        if counts && began_at > self.progressed_at {
            self.record_progress(began_at);
        }
        // A healthy service waits for a running peer without a limit. `SLOW_PEER_TIMEOUT` therefore
        // starts to count only when the peer begins to stop, or the service fails.
        if blocking_peer.is_running() && !application.has_failed {
            self.progressed_at = self.now;
        }
    }

    fn record_progress(&mut self, at: Duration) {
        self.progressed_at = at;
        self.stalled_for = Duration::ZERO;
    }

    /// Returns a running peer that has blocked the stop for `SLOW_PEER_TIMEOUT`, so that the log
    /// can warn that the stop may wait for ever. There is at most one such warning per stop. There
    /// is none with a fixed timeout or after a failure, because the wait then has a limit.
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

    /// Returns `true` in the step in which the application's code becomes overdue. After the stop
    /// has given up, that code gets `LAST_DECLINES_TIME` plus `GRACE` to return. Without a fixed
    /// timeout, it gets extra time while it saves its state, or while a failing handler still runs.
    fn poll_stuck(
        &mut self,
        step: Duration,
        application: ApplicationState,
        gave_up_at: Duration,
    ) -> bool {
        let may_save = application.is_signalled || self.now < gave_up_at + SAVE_TIMEOUT;
        // Here `unhandled` counts only the messages on which a handler has failed. If there are
        // any, the handler will probably soon fail on its current message too, for example when its
        // database request times out. Wait for that, so that `run` can pass the failed messages to
        // the application in its error. Exiting the process would lose them.
        let may_fail = application.unhandled > 0 && self.now < gave_up_at + NO_PROGRESS_TIMEOUT;
        let is_busy = application.is_saving && may_save || application.is_handling && may_fail;
        if is_busy && self.fixed_timeout.is_none() {
            self.busy_at = self.now;
        }
        let stuck_at = self.busy_at.max(gave_up_at + LAST_DECLINES_TIME) + GRACE;
        self.now - step < stuck_at && stuck_at <= self.now
    }
}

/// Chooses the one blocking peer that the watchdog watches for progress. A peer that is away is
/// chosen only if none of the blocking peers is up.
///
/// Among the peers that are up, the choice depends on the application. While the application runs,
/// the peer that has blocked the stop for the longest time is chosen. Otherwise a thread that keeps
/// sending to a healthy peer could hide a stuck peer.
///
/// Once the application has ended, the peer that has blocked the stop for the shortest time is
/// chosen. Only a finite number of messages is left then, so the stop can wait as long as any peer
/// takes them.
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
