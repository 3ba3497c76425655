//! Implements `Debug` for all public errors. It prints the message and its causes.
//!
//! `fn main() -> Result<(), E>` and `unwrap` print errors with `Debug`. A derived `Debug` would
//! print the names of variants and fields instead of the message.

use std::error::Error;
use std::fmt::{self, Debug, Formatter};

use crate::{
    AnswerError, AskError, ConfigError, FlushError, JobError, KeyError, KeyFileError, LossError,
    NoAnswer, ReconfigureError, StartError,
};

macro_rules! print_with_causes {
    ($($error:ty),* $(,)?) => {
        $(impl Debug for $error {
            fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
                write_with_causes(self, f)
            }
        })*
    };
}

print_with_causes!(
    AnswerError,
    AskError,
    ConfigError,
    FlushError,
    JobError,
    KeyError,
    KeyFileError,
    LossError,
    NoAnswer,
    ReconfigureError,
    StartError,
);

/// Writes the message and all causes, separated by colons.
fn write_with_causes(error: &dyn Error, f: &mut Formatter<'_>) -> fmt::Result {
    write!(f, "{error}")?;
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        write!(f, ": {cause}")?;
    }
    Ok(())
}
