//! When to check whether the application has dropped an inbox that is over its byte limit.

use std::time::Duration;

use crate::time::Time;

/// How long a quick reader may pause before the first check.
const MIN_PATIENCE: Duration = Duration::from_secs(1);

/// Schedules the drop checks of an inbox.
///
/// An application that reads nothing may be busy, or may have dropped the inbox. Only a send on the
/// channel can tell the two apart. So the input thread occasionally sends one more payload despite
/// the byte limit: after 1 s, 2 s, 4 s and so on. Such a send is a *drop check*.
///
/// The memory for these payloads is limited. If the schedule began anew after each read, a slow
/// reader would use it all up, and no check would be left for a real drop. The schedule therefore
/// adapts to the reader's pace.
#[derive(Clone, Copy, Debug)]
pub(super) struct DropChecks {
    /// When the byte limit first held a payload back since the last read.
    paused_at: Option<Time>,
    /// How long the application has read nothing since then.
    pause: Duration,
    /// The length of the pause at which the next check is due.
    patience: Duration,
}

impl DropChecks {
    pub(super) const FIRST: Self =
        Self { paused_at: None, pause: Duration::ZERO, patience: MIN_PATIENCE };

    /// Records that the byte limit holds a payload back. Returns whether a check is due.
    pub(super) fn poll(&mut self, now: Time) -> bool {
        let paused_at = *self.paused_at.get_or_insert(now);
        self.pause = now - paused_at;
        let is_due = self.pause >= self.patience;
        if is_due {
            self.patience *= 2;
        }
        is_due
    }

    /// Returns the schedule after the application has read a whole payload, or `None` if it starts
    /// over.
    ///
    /// A pause like the last one causes no check. And since a check doubles the patience and a read
    /// at most halves it, checks cannot outnumber the reads of an irregular reader for long.
    #[cold]
    pub(super) fn after_read(self) -> Option<Self> {
        let patience = (self.pause * 3 / 2).max(self.patience / 2);
        (patience > MIN_PATIENCE).then_some(Self { patience, ..Self::FIRST })
    }
}
