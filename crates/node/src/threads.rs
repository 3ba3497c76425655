//! Starts threads.

use std::thread::{self, JoinHandle};

use anyhow::{Context, Result};

/// Starts a named thread. If the system cannot create another thread, this returns an error,
/// whereas `thread::spawn` would panic.
pub fn spawn<T: Send + 'static>(
    name: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<T>> {
    thread::Builder::new().name(name.to_owned()).spawn(run).context("cannot start a thread")
}
