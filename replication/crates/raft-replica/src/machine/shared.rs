//! Shares the state machine between the thread that changes it and the threads that read it.

use std::cell::Cell;
use std::time::Duration;

use parking_lot::{RwLock, RwLockWriteGuard};

/// The state machine of a server. Readers never see a change that failed halfway.
#[derive(Debug)]
pub(crate) struct SharedMachine<M: ?Sized>(RwLock<Guarded<M>>);

#[derive(Debug)]
struct Guarded<M: ?Sized> {
    is_poisoned: bool,
    machine: M,
}

/// Why the state machine cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unreadable {
    /// The read timed out, because another thread was still changing the state machine.
    Locked,
    /// A change of the state machine failed or panicked halfway, so the state may be inconsistent.
    Poisoned,
}

impl<M> SharedMachine<M> {
    pub(crate) fn new(machine: M) -> Self {
        Self(RwLock::new(Guarded { machine, is_poisoned: false }))
    }
}

impl<M: ?Sized> SharedMachine<M> {
    pub(crate) fn read<R>(
        &self,
        timeout: Duration,
        read: impl FnOnce(&M) -> R,
    ) -> Result<R, Unreadable> {
        let _inside = Inside::enter();
        let guard = self.0.try_read_for(timeout).ok_or(Unreadable::Locked)?;
        if guard.is_poisoned { Err(Unreadable::Poisoned) } else { Ok(read(&guard.machine)) }
    }

    /// Runs `write` with exclusive access to the state machine. If `write` fails or panics, the
    /// state machine is poisoned, and later reads fail.
    pub(super) fn write<E>(&self, write: impl FnOnce(&mut M) -> Result<(), E>) -> Result<(), E> {
        let _inside = Inside::enter();
        let mut guard = self.0.write();
        guard.is_poisoned = true;
        write(&mut guard.machine)?;
        guard.is_poisoned = false;
        // Let the waiting readers in. After a plain unlock, the next change would take the lock
        // before they wake up, so a backlog of changes would starve them.
        RwLockWriteGuard::unlock_fair(guard);
        Ok(())
    }
}

/// Panics if it is called from inside the state machine, or from a closure that reads the state
/// machine. Such code holds the state machine's lock. If the code called the replica, the call
/// could wait for the same lock and deadlock.
pub(crate) fn assert_outside() {
    assert!(
        !IS_INSIDE.get(),
        "a state machine, or a closure that reads it, must not call its replica: it would wait for itself"
    );
}

thread_local! {
    /// Whether this thread is running code of the state machine, or a closure that reads it.
    static IS_INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// A guard that sets `IS_INSIDE` for the current thread, and clears it when the guard is dropped.
struct Inside;

impl Inside {
    fn enter() -> Self {
        assert_outside();
        IS_INSIDE.set(true);
        Self
    }
}

impl Drop for Inside {
    fn drop(&mut self) {
        IS_INSIDE.set(false);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::thread;
    use std::time::Instant;

    use harness::BOUND;

    use super::*;

    #[test]
    fn a_read_times_out_during_a_change_and_fails_after_a_failed_one() {
        let machine = SharedMachine::new(());
        let read = || machine.read(Duration::from_millis(1), |()| ());
        let during = machine.write(|()| thread::scope(|scope| scope.spawn(read).join().unwrap()));
        assert_eq!(during, Err(Unreadable::Locked));
        assert_eq!(read(), Err(Unreadable::Poisoned));
    }

    #[test]
    fn changes_that_follow_each_other_at_once_do_not_starve_a_reader() {
        let machine = SharedMachine::new(0);
        let slow_change = |changes: &mut u32| {
            thread::sleep(Duration::from_millis(2));
            *changes += 1;
            Ok::<(), ()>(())
        };
        let read_many_states = || {
            let begun = Instant::now();
            let mut states = BTreeSet::new();
            while states.len() < 200 {
                let left = BOUND.saturating_sub(begun.elapsed());
                states.insert(machine.read(left, |changes| *changes)?);
            }
            Ok::<(), Unreadable>(())
        };
        thread::scope(|scope| {
            let reader = scope.spawn(read_many_states);
            while !reader.is_finished() {
                machine.write(slow_change).unwrap();
            }
            assert_eq!(reader.join().unwrap(), Ok(()));
        });
    }
}
