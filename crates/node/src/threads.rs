//! Starts threads.

use std::thread::{self, JoinHandle};

use anyhow::{Context, Result};

/// Starts a thread with a name. Unlike `thread::spawn`, this does not panic at the limit of
/// threads.
pub fn spawn<T: Send + 'static>(
    name: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<T>> {
    thread::Builder::new().name(name.to_owned()).spawn(run).context("cannot start a thread")
}
