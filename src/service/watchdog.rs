//! Decides when a stop gives up. It has no clock and no I/O, so that the simulation can drive it.
//!
//! By default, a stop waits unless it has evidence that something is broken, because the library
//! cannot see the progress of the application's code. The first row that applies decides:
//!
//! | the stop waits | it gives up after this long without progress |
//! |---|---|
//! | for a peer that is up | [`SLOW_PEER_TIMEOUT`] |
//! | for a peer that is away, after a call has waited in vain, or after a failure | [`TROUBLE_TIMEOUT`] |
//! | for the application | never |
//!
//! *Progress* is a handled message, or a delivery that ends a [`Holdup`].

use std::time::Duration;

use crate::threads::drain::{Holdup, Waits};

/// A stop that is broken from its beginning thus fits into the 10 s that Docker usually allows.
pub(crate) const TROUBLE_TIMEOUT: Duration = Duration::from_secs(8);

/// A healthy reader can pause for long. For example, a relay in front of a slow peer waits until
/// its window frees a whole batch.
const SLOW_PEER_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a save may go on after the stop has given up, unless a signal shows that somebody else
/// will end a process that hangs.
const SAVE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the server goes on after the stop has given up, so that it can still send the declines
/// of the questions that nobody has read.
pub(crate) const LAST_DECLINES: Duration = Duration::from_millis(500);

/// How long tasks get to end once every `send` and `ask` fails, or once the state is saved. The
/// server needs as long for its last frames.
const GRACE: Duration = Duration::from_secs(1);

/// The state of the application's code.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Work {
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
pub(crate) enum Alarm {
    /// The stop gives up for this cause. This comes at most once.
    GiveUp(String),
    /// The time that the application's code gets after that has just run out.
    Stuck,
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
    troubled_for: Duration,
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
    pub(crate) fn poll(&mut self, step: Duration, work: Work, waits: &Waits) -> Option<Alarm> {
        self.now += step;
        if let Some(gave_up_at) = self.gave_up_at {
            let may_save = work.is_signalled || self.now < gave_up_at + SAVE_TIMEOUT;
            // A handler that has kept failing is likely to return, as from a timeout of its
            // database. An exit would lose the messages that the error of `run` can hand over.
            let may_fail = work.unhandled > 0 && self.now < gave_up_at + TROUBLE_TIMEOUT;
            let is_busy = work.is_saving && may_save || work.is_handling && may_fail;
            if is_busy && self.fixed_timeout.is_none() {
                self.busy_at = self.now;
            }
            let stuck_at = self.busy_at.max(gave_up_at + LAST_DECLINES) + GRACE;
            return (self.now - step < stuck_at && stuck_at <= self.now).then_some(Alarm::Stuck);
        }
        let cause = match self.fixed_timeout {
            Some(timeout) => (self.now >= timeout).then(|| "the `stop_timeout` is over".to_owned()),
            None => self.poll_broken(step, work, waits),
        };
        self.gave_up_at = cause.is_some().then_some(self.now);
        cause.map(Alarm::GiveUp)
    }

    /// Returns what is broken, once the stop has waited long enough for it.
    fn poll_broken(&mut self, step: Duration, work: Work, waits: &Waits) -> Option<String> {
        let slow = slow_peer(work, waits);
        let trouble = trouble(work, waits);
        if slow.is_none() {
            self.troubled_for += step;
        }
        if work.unhandled < self.unhandled || slow.is_none() && trouble.is_none() {
            self.unhandled = self.unhandled.min(work.unhandled);
            self.note_progress(self.now);
        }
        let Some(slow) = slow else {
            return trouble.filter(|_| self.troubled_for >= TROUBLE_TIMEOUT);
        };
        // A holdup begins anew after each delivery. But nobody else may end a service that has
        // failed, so a thread that sends without end must not keep it alive.
        let began_at = self.now.saturating_sub(slow.lasted);
        let counts = !work.has_failed || work.is_handling || work.has_ended;
        if counts && began_at > self.progressed_at {
            self.note_progress(began_at);
        }
        if self.now < self.progressed_at + SLOW_PEER_TIMEOUT {
            None
        } else if slow.lasted < SLOW_PEER_TIMEOUT {
            trouble
        } else {
            Some(format!("peer {} is up, but took nothing for 60 s", slow.peer))
        }
    }

    fn note_progress(&mut self, at: Duration) {
        self.progressed_at = at;
        self.troubled_for = Duration::ZERO;
    }
}

/// Returns the holdup that decides, among those of peers that are up.
///
/// That is the longest one, because a thread that keeps sending to a healthy peer must not hide a
/// stuck one. But the last messages are finite, and so worth waiting for while any peer takes them.
fn slow_peer(work: Work, waits: &Waits) -> Option<&Holdup> {
    let up = waits.holdups.iter().filter(|holdup| holdup.is_up);
    if work.has_ended { up.min_by_key(|it| it.lasted) } else { up.max_by_key(|it| it.lasted) }
}

/// Describes the evidence that something is broken, if there is any.
fn trouble(work: Work, waits: &Waits) -> Option<String> {
    if let Some(Holdup { peer, .. }) = waits.holdups.iter().find(|holdup| !holdup.is_up) {
        Some(format!("peer {peer} is away or keeps restarting, and took nothing for 8 s"))
    } else if let Some(peer) = waits.missed {
        Some(format!("nothing moved for 8 s after a call to peer {peer} got no answer"))
    } else {
        // After the application, only the goodbye and optional messages can be left here.
        (work.has_failed || work.has_ended).then(|| "nothing moved for 8 s".to_owned())
    }
}

#[cfg(test)]
mod tests;
