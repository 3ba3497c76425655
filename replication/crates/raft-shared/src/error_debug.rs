//! A `Debug` for errors that prints the message and its causes.
//!
//! `fn main() -> Result<(), E>` and `unwrap` print errors with `Debug`. A derived `Debug` would
//! print the names of variants and fields instead of the message.

use std::error::Error;
use std::fmt::{self, Formatter};

/// Implements `Debug` for each of these errors with [`write_with_causes`].
#[macro_export]
macro_rules! print_with_causes {
    ($($error:ty),* $(,)?) => {
        $(impl ::std::fmt::Debug for $error {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                $crate::write_with_causes(self, f)
            }
        })*
    };
}

/// Writes the message and all causes, separated by colons.
///
/// # Errors
///
/// Fails if the formatter does.
pub fn write_with_causes(error: &dyn Error, f: &mut Formatter<'_>) -> fmt::Result {
    write!(f, "{error}")?;
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        write!(f, ": {cause}")?;
    }
    Ok(())
}
