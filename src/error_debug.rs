//! Implements `Debug` for all public errors. It prints the message and its causes.
//!
//! `fn main() -> Result<(), E>` and `unwrap` print errors with `Debug`. A derived `Debug` would
//! print the names of variants and fields instead of the message.

use std::fmt::{self, Debug, Formatter};

use crate::text::with_causes;
use crate::{
    AnswerError, AskError, ConfigError, FlushError, JobError, KeyError, KeyFileError, LossError,
    NoAnswer, ReconfigureError, ServiceError, StartError,
};

macro_rules! print_with_causes {
    ($($error:ty),* $(,)?) => {
        $(impl Debug for $error {
            fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
                f.write_str(&with_causes(self))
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
    ServiceError,
    StartError,
);
