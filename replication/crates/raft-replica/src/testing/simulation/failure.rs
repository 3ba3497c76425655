//! The checks of a simulation, and the report of a failed check.

use std::error::Error;
use std::fmt::{self, Debug, Display};
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::difference::difference;

/// A failed check of a [`Simulation`](super::Simulation). `Display` and `Debug` print the whole
/// report:
///
/// ```text
/// a snapshot does not restore the whole state (seed 0)
/// after these entries:
///       3.210s  Put(1)
/// - original
/// + restored
/// - Store > writes: 1
/// + Store > writes: 0
/// ```
#[derive(Clone)]
#[non_exhaustive]
pub struct Failure {
    /// The seed of the log.
    pub seed: u64,
    /// The check that failed, in words.
    pub check: String,
    /// The shrunk log: the time and the command of each entry.
    pub entries: Vec<String>,
    /// How the states or the responses differ, or the message of an error.
    pub details: String,
}

impl Failure {
    pub(crate) fn new(
        seed: u64,
        log: &[impl Display],
        Finding { check, details }: Finding,
    ) -> Self {
        Self {
            seed,
            check: check.to_string(),
            entries: log.iter().map(ToString::to_string).collect(),
            details,
        }
    }
}

impl Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} (seed {})", self.check, self.seed)?;
        if !self.entries.is_empty() {
            writeln!(f, "after these entries:\n{}", self.entries.join("\n"))?;
        }
        f.write_str(&self.details)
    }
}

impl Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Display::fmt(self, f)
    }
}

impl Error for Failure {}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Check {
    #[error(
        "two copies differ after the same entries; look for a clock, a random number or the order of a `HashMap`"
    )]
    Determinism,
    #[error(
        "the same entries have a different effect when they are replayed a second later; use `Entry::time` instead of \
         the clock"
    )]
    Clock,
    #[error("a snapshot does not restore the whole state")]
    Restore,
    #[error("`restore` keeps a part of the earlier state; it must replace all of it")]
    RestoreIntoUsed,
    #[error("a snapshot changes after it is taken; clones must share nothing mutable")]
    Isolation,
    #[error(
        "a repeated command changes the state twice; give it an id, and remember that in the state"
    )]
    Repetition,
    #[error(
        "the deadline is still due after `on_deadline`, which must handle everything up to `Entry::time`"
    )]
    Deadline,
    #[error(
        "the old and the new version disagree; keep the old behaviour until `Entry::version` has risen"
    )]
    Upgrade,
    #[error("a program does not know a command; check `required_version` and `VERSION`")]
    RequiredVersion,
    #[error(
        "the old version misreads a command; a new field must be an `Option`, `VERSION` must rise, and \
         `required_version` must return it for each new variant or value, such as `Some`"
    )]
    OldCommand,
    #[error(
        "the version of the cluster never rises, so the new behaviour is untested; let your generator make a command \
         for which `required_version` returns the new `VERSION`, and add an empty one if the release has none"
    )]
    VersionStays,
    #[error("a value does not survive encoding")]
    Encoding,
    #[error("the invariant \"{0}\" does not hold")]
    Invariant(&'static str),
    #[error("the state machine has panicked")]
    Panic,
}

#[derive(Debug)]
pub(crate) struct Finding {
    pub check: Check,
    details: String,
}

impl Check {
    pub(crate) fn failed(self, details: impl Display) -> Finding {
        Finding { check: self, details: details.to_string() }
    }

    /// Fails this check if two values differ. Each value comes with a name that labels it in the
    /// report.
    pub(crate) fn compare<T: PartialEq + Debug>(
        self,
        (left_name, left): (&str, &T),
        (right_name, right): (&str, &T),
    ) -> Result<(), Finding> {
        if left == right {
            return Ok(());
        }
        Err(self.failed(format_args!("- {left_name}\n+ {right_name}\n{}", difference(left, right))))
    }
}

/// Runs the user's code, and converts a panic into a failure of `Check::Panic`.
pub(crate) fn catch<R>(run: impl FnOnce() -> Result<R, Finding>) -> Result<R, Finding> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        Err(Check::Panic.failed(formatted.or(panic.downcast_ref().copied()).unwrap_or_default()))
    })
}
