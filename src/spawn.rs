//! Starts threads.

use std::io;
use std::thread::{self, JoinHandle};

/// Starts a thread with a name. An error gets the prefix "cannot start a thread", because the
/// system reports only "Resource temporarily unavailable".
pub(crate) fn spawn<T: Send + 'static>(
    name: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    let started = thread::Builder::new().name(name.to_owned()).spawn(run);
    started.map_err(|error| io::Error::new(error.kind(), format!("cannot start a thread: {error}")))
}
