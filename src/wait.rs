//! Waits for a channel without yielding the processor first.
//!
//! The blocking methods of crossbeam's `Receiver` call `thread::yield_now` several times before
//! they sleep. If all cores are busy, each of those calls costs a time slice of some milliseconds,
//! whereas a sleeping thread runs as soon as it is woken. `Select` sleeps at once.

use std::time::Duration;

use crossbeam_channel::{Receiver, RecvError, RecvTimeoutError, Select};

/// Works like [`Receiver::recv`].
pub(crate) fn recv<T>(channel: &Receiver<T>) -> Result<T, RecvError> {
    // Trying first is cheaper than `Select` if a message is waiting.
    if let Ok(message) = channel.try_recv() {
        return Ok(message);
    }
    let mut select = Select::new();
    select.recv(channel);
    select.select().recv(channel)
}

/// Works like [`Receiver::recv_timeout`].
pub(crate) fn recv_timeout<T>(
    channel: &Receiver<T>,
    timeout: Duration,
) -> Result<T, RecvTimeoutError> {
    let mut select = Select::new();
    select.recv(channel);
    let ready = select.select_timeout(timeout).map_err(|_| RecvTimeoutError::Timeout)?;
    Ok(ready.recv(channel)?)
}
