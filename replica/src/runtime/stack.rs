//! Large stacks for the threads that clone, encode or drop the state.
//!
//! These operations recurse once for each level of the state. An overflow aborts the process, on all servers alike.

use std::thread;

use super::memory;

/// A stack takes memory only as far as it is used.
const MAX_STACK_BYTES: usize = 256 << 20;

/// The default of the standard library.
const MIN_STACK_BYTES: usize = 2 << 20;

/// Returns a builder for a thread with a large stack.
pub(super) fn large() -> thread::Builder {
    // A limit on the address space counts whole stacks, and must leave room for the state.
    let share = memory::address_limit().map_or(u64::MAX, |limit| limit / 32);
    let bytes = usize::try_from(share).unwrap_or(usize::MAX);
    thread::Builder::new().stack_size(bytes.clamp(MIN_STACK_BYTES, MAX_STACK_BYTES))
}

/// Drops a value on a large stack, and waits for that.
#[derive(Debug)]
pub(crate) struct DropOnLargeStack<T: Send>(Option<T>);

impl<T: Send> DropOnLargeStack<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Some(value))
    }
}

impl<T: Send> Drop for DropOnLargeStack<T> {
    fn drop(&mut self) {
        let value = self.0.take();
        thread::scope(|scope| {
            // If no thread can start, this one drops the closure, and the value with it.
            let _ = large().spawn_scoped(scope, move || drop(value));
        });
    }
}
