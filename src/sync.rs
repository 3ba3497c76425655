//! A mutex that a panic does not poison.

use std::sync::{self, MutexGuard, PoisonError};

/// Works like the standard mutex, but stays usable after a thread has panicked while it held the
/// lock.
///
/// Ignoring the poison hides no panic, because the panic is reported when its thread is joined.
/// Until then, the other threads must still be able to end the server in order.
#[derive(Debug, Default)]
pub(crate) struct Mutex<T>(sync::Mutex<T>);

impl<T> Mutex<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(sync::Mutex::new(value))
    }

    #[inline]
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
