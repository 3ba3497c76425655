//! Shrinks a log that fails a check.

use super::failure::{Check, Failure, Finding};
use super::log::{self, Step};

/// How many times a log is replayed in an attempt to reproduce a failure. One replay is not enough
/// if the bug depends on the order of a `HashMap`, because two maps can iterate in the same order
/// by chance.
const ATTEMPTS: usize = 16;

/// A log whose last entry fails a check.
pub(crate) struct FailedLog {
    pub log: Vec<Step>,
    pub finding: Finding,
}

impl FailedLog {
    /// Removes entries from the log for as long as the same check still fails. `replay` must run a
    /// log, and return it up to the first failed check, or `None` if all checks pass.
    pub(crate) fn shrink(mut self, seed: u64, replay: impl Fn(&[Step]) -> Option<Self>) -> Failure {
        let check = self.finding.check;
        loop {
            let shorter =
                log::reductions(&self.log).find_map(|log| reproduce(&log, check, &replay));
            match shorter {
                Some(shorter) => self = shorter,
                None => return Failure::new(seed, &self.log, self.finding),
            }
        }
    }
}

pub(super) fn reproduce(
    log: &[Step],
    check: Check,
    replay: impl Fn(&[Step]) -> Option<FailedLog>,
) -> Option<FailedLog> {
    (0..ATTEMPTS).filter_map(|_| replay(log)).find(|failed| failed.finding.check == check)
}
