//! Provides large stacks for the threads that clone, encode or drop the state.
//!
//! These operations recurse once for each level of nesting in the state. A stack overflow aborts
//! the process, and because all servers hold the same state, it would abort all of them.

use std::thread;

use super::memory;

/// The size of a large stack if the process has no resource limit. A stack takes physical memory
/// only as far as it is used, but reserves its whole address range at once. The size is smaller in
/// a 32-bit process, which has only 2 to 4 GiB of address space and may run several servers with
/// `--local`.
const MAX_STACK_BYTES: usize = if usize::BITS >= 64 { 256 << 20 } else { 16 << 20 };

/// The usual size of the main thread's stack.
const MIN_STACK_BYTES: usize = 8 << 20;

/// If the process has a resource limit such as `ulimit -v`, the size of a large stack is the limit
/// divided by this number, but stays between `MIN_STACK_BYTES` and `MAX_STACK_BYTES`. Each stack
/// counts in full towards the limit, even if it is unused. A service has about a dozen large
/// stacks, so together they take about a fifth of the limit.
const LIMIT_DIVISOR: u64 = 64;

/// Returns a builder for a thread whose stack is as large as those on which the server clones and
/// drops the state.
///
/// Cloning, encoding or dropping a nested value recurses once for each level, and a stack overflow
/// aborts the process. Use such a thread to [read](crate::Replica::read) a state whose depth
/// depends on clients, such as a tree of folders.
///
/// The stack spans 256 MiB, or 16 MiB in a 32-bit program, but takes memory only as far as it is
/// used. If the process has a resource limit on its data or address space, such as `ulimit -v`, the
/// stack gets 1/64 of that limit, and at least 8 MiB. It counts in full towards the limit, so start
/// only a few of these threads.
///
/// ```
/// let reader = raft_replica::large_stack_thread().name("reader".into()).spawn(|| {
///     // Read the state here, and drop all deep copies of it before you return.
/// })?;
/// reader.join().unwrap();
/// # Ok::<(), std::io::Error>(())
/// ```
pub fn large_stack_thread() -> thread::Builder {
    thread::Builder::new().stack_size(stack_bytes(memory::address_limit()))
}

fn stack_bytes(address_limit: Option<u64>) -> usize {
    let Some(limit) = address_limit else { return MAX_STACK_BYTES };
    let share = usize::try_from(limit / LIMIT_DIVISOR).unwrap_or(usize::MAX);
    share.clamp(MIN_STACK_BYTES, MAX_STACK_BYTES)
}

/// A wrapper that drops its value on a new thread with a large stack, and blocks until that thread
/// has finished.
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
            // If the thread cannot be started, the current thread drops the closure and thereby the
            // value.
            let _ = large_stack_thread().spawn_scoped(scope, move || drop(value));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dozen_stacks_leave_most_of_a_resource_limit_to_the_state() {
        for limit in [256 << 20, 1 << 30, 8 << 30, 64 << 30] {
            let stacks = 12 * stack_bytes(Some(limit)) as u64;
            assert!(stacks < limit / 2, "{stacks} of {limit} bytes");
        }
    }
}
