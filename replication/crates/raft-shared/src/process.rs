//! What the processes of `raft-service` and `raft-kv` share beyond the package `raft-terminal`.
//!
//! - [`main`] frames a program. It prints the log, panics and the last error without blocking.
//! - [`LogOptions`] is the part of a command line that chooses the format of the log.
//! - A [`Reloader`] keeps a [`Reloadable`] value, such as a certificate, up to date with its files.
//! - [`secrets`] defines the rules for files with tokens or passwords.

#![cfg_attr(not(test), warn(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod program;
mod reload;
pub mod secrets;

use std::error::Error;

pub use program::{LogError, LogOptions, main};
pub use reload::{Reloadable, Reloader, Source, Trigger, Watcher};

/// Any error. The programs use different error types, and this module only prints them.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// Returns an error and its causes in one line.
fn describe(error: impl Into<BoxError>) -> String {
    let error = error.into();
    let mut line = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        line = format!("{line}: {cause}");
        next = cause.source();
    }
    line
}
