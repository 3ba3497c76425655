//! Waits with a time limit.

use std::fmt::Debug;
use std::time::{Duration, Instant};
use std::{panic, thread};

use anyhow::{Result, ensure};
use crossbeam_channel::{RecvTimeoutError, bounded};

/// The time limit for one wait. Only a defect takes this long, even on a busy machine.
pub const BOUND: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Checks a condition until it holds. Use [`poll`] if a failure should show the last observation.
#[track_caller]
pub fn wait_until(condition: impl FnMut() -> bool) {
    poll("a condition", condition, |holds| *holds);
}

/// Calls `observe` until its result is as wanted, and returns that result.
#[track_caller]
pub fn poll<T: Debug>(
    what: &str,
    mut observe: impl FnMut() -> T,
    is_wanted: impl Fn(&T) -> bool,
) -> T {
    try_poll(what, || Ok(observe()), is_wanted).unwrap()
}

/// Works like [`poll`], but does not panic.
///
/// # Errors
///
/// If `observe` fails, or after [`BOUND`].
pub fn try_poll<T: Debug>(
    what: &str,
    observe: impl FnMut() -> Result<T>,
    is_wanted: impl Fn(&T) -> bool,
) -> Result<T> {
    poll_within(BOUND, what, observe, is_wanted)
}

pub(crate) fn poll_within<T: Debug>(
    timeout: Duration,
    what: &str,
    mut observe: impl FnMut() -> Result<T>,
    is_wanted: impl Fn(&T) -> bool,
) -> Result<T> {
    let started = Instant::now();
    loop {
        let value = observe()?;
        if is_wanted(&value) {
            return Ok(value);
        }
        ensure!(started.elapsed() < timeout, "timed out waiting for {what}: {value:?}");
        thread::sleep(POLL_INTERVAL);
    }
}

/// Runs an action that has no time limit of its own, and panics if it takes longer than [`BOUND`].
#[track_caller]
pub fn within_bound<T: Send + 'static>(
    what: &str,
    action: impl FnOnce() -> T + Send + 'static,
) -> T {
    let (running, ended) = bounded::<()>(0);
    let thread = thread::spawn(move || {
        // Both a return and a panic drop the sender.
        let _running = running;
        action()
    });
    let end = ended.recv_timeout(BOUND);
    assert_eq!(end, Err(RecvTimeoutError::Disconnected), "timed out waiting until {what}");
    thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload))
}
