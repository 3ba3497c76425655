//! Shrinks a log that fails a check.

use super::failure::{Check, Failure, Finding};
use super::log::{self, Step};

/// How often a shrunk log is tried. Two instances of a `HashMap` can iterate in the same order by chance.
const ATTEMPTS: usize = 16;

/// A log whose last entry fails a check.
pub(crate) struct FailedLog {
    pub log: Vec<Step>,
    pub finding: Finding,
}

impl FailedLog {
    /// Removes entries as long as the same check fails. `replay` returns a log up to its first failed check.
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
