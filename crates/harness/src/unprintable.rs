//! An error that cannot be reported.

use std::error::Error;
use std::fmt;

/// An error whose `Display` panics with "on purpose".
#[derive(Debug)]
pub struct Unprintable;

impl fmt::Display for Unprintable {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        panic!("on purpose")
    }
}

impl Error for Unprintable {}
