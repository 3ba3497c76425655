//! Lets threads wait until the state machine changes.

use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// A waiter pauses this long for each other waiter. So all together wake at most about 10,000 times per second.
/// Waking each of them after each change would leave little CPU time for commands.
const PAUSE_PER_WAITER: Duration = Duration::from_micros(100);

/// Counts the changes. A waiter that is slow skips some, so it never holds up the state machine.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    count: Mutex<u64>,
    changed: Condvar,
    waiters: AtomicU32,
}

impl Changes {
    pub(crate) fn count(&self) -> u64 {
        *self.count.lock()
    }

    /// Blocks until the count differs from `seen`, or until the timeout. Returns whether it differs.
    pub(crate) fn wait(&self, seen: u64, timeout: Duration) -> bool {
        let others = self.waiters.fetch_add(1, Ordering::Relaxed);
        let pause = (PAUSE_PER_WAITER * others).min(timeout);
        thread::sleep(pause);
        let mut count = self.count.lock();
        self.changed.wait_while_for(&mut count, |count| *count == seen, timeout - pause);
        self.waiters.fetch_sub(1, Ordering::Relaxed);
        *count != seen
    }

    pub(super) fn notify(&self) {
        *self.count.lock() += 1;
        self.changed.notify_all();
    }
}
