//! When to check whether the application has dropped an inbox that is over its byte limit.

use std::time::Duration;

use crate::time::Time;

/// The shortest time for which the application must read nothing before a drop check is due.
const MIN_CHECK_DELAY: Duration = Duration::from_secs(1);

/// Schedules the drop checks of an inbox.
///
/// An application that reads nothing may be busy, or may have dropped the inbox. Only a send on the
/// channel can tell the two apart. So the input thread occasionally sends one more payload despite
/// the byte limit: after 1 s, 2 s, 4 s and so on. Such a send is a *drop check*.
///
/// The memory for the payloads of drop checks is limited. If the schedule began anew after each
/// read, the checks on a slow reader would use up that memory, and no check would be left to detect
/// a real drop. The schedule therefore adapts to the reader's pace.
#[derive(Clone, Copy, Debug)]
pub(super) struct DropCheckSchedule {
    /// When the reader's current pause began. A pause begins when the byte limit holds a payload
    /// back, and ends when the application has read a whole payload. `None` between two pauses.
    paused_at: Option<Time>,
    /// How long the current pause had lasted at the last call of `poll`.
    pause: Duration,
    /// How long the application must read nothing before the next check is due.
    check_delay: Duration,
}

impl DropCheckSchedule {
    pub(super) const FIRST: Self =
        Self { paused_at: None, pause: Duration::ZERO, check_delay: MIN_CHECK_DELAY };

    /// Records that the byte limit holds a payload back. Returns whether a check is due.
    pub(super) fn poll(&mut self, now: Time) -> bool {
        let paused_at = *self.paused_at.get_or_insert(now);
        self.pause = now - paused_at;
        let is_due = self.pause >= self.check_delay;
        if is_due {
            self.check_delay *= 2;
        }
        is_due
    }

    /// Returns the schedule that applies after the application has read a whole payload. Returns
    /// `None` if the delay is back at `MIN_CHECK_DELAY`, so that the schedule starts over.
    ///
    /// The new `check_delay` is at least 1.5 times the reader's last pause, so another pause of
    /// that length causes no check. It is also at least half of the old delay. Each check doubles
    /// the delay, so if checks outnumber reads, the delay grows and the checks become rarer.
    #[cold]
    pub(super) fn after_read(self) -> Option<Self> {
        let check_delay = (self.pause * 3 / 2).max(self.check_delay / 2);
        (check_delay > MIN_CHECK_DELAY).then_some(Self { check_delay, ..Self::FIRST })
    }
}
