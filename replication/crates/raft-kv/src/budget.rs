//! The memory for unsent replies, which all clients share.
//!
//! # Invariants
//!
//! - Each client gets [`OWN_BYTES`] for itself, so a client with small replies never waits for
//!   another client.
//! - Beyond that, all clients together hold at most [`SHARED_BYTES`].
//! - Clients get shared memory in the order of their arrival, so small reservations cannot starve a
//!   large one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Condvar, Mutex};

const OWN_BYTES: usize = 128 << 10;
const SHARED_BYTES: usize = 128 << 20;

/// The most that one client may hold.
const MAX_CLIENT_BYTES: usize = 64 << 20;

#[derive(Default)]
pub struct Budget(Mutex<Shared>);

#[derive(Default)]
struct Shared {
    used_bytes: usize,
    /// The clients that wait for shared memory. Each is in the line at most once.
    line: VecDeque<Arc<Condvar>>,
}

/// The memory of one client. Only one thread may reserve it.
pub struct Account<'a> {
    budget: &'a Budget,
    /// Changes only while the budget is locked.
    held_bytes: AtomicUsize,
    wake: Arc<Condvar>,
}

/// Returns its memory to the budget when it is dropped.
pub struct Reservation<'a> {
    account: &'a Account<'a>,
    bytes: usize,
}

impl<'a> Account<'a> {
    pub fn new(budget: &'a Budget) -> Self {
        Self { budget, held_bytes: AtomicUsize::new(0), wake: Arc::default() }
    }

    /// Blocks until the client may hold this much more memory.
    pub fn reserve(&'a self, bytes: usize) -> Reservation<'a> {
        // The reply to a transaction of very many errors can exceed the limit. It then takes all
        // that a client may hold.
        let bytes = bytes.min(MAX_CLIENT_BYTES);
        let mut shared = self.budget.0.lock();
        // A client at its own limit does not join the queue, because memory that other clients free
        // would not help it.
        while self.held_bytes() + bytes > MAX_CLIENT_BYTES {
            self.wake.wait(&mut shared);
        }
        if !self.may_take(bytes, &shared) {
            shared.line.push_back(Arc::clone(&self.wake));
            while !self.may_take(bytes, &shared) {
                self.wake.wait(&mut shared);
            }
            shared.line.retain(|client| !Arc::ptr_eq(client, &self.wake));
            shared.wake_first();
        }
        self.hold(self.held_bytes() + bytes, &mut shared);
        Reservation { account: self, bytes }
    }

    /// Returns whether [`reserve`](Self::reserve) would return at once.
    pub fn has_capacity(&self, bytes: usize) -> bool {
        let shared = self.budget.0.lock();
        self.held_bytes() + bytes <= MAX_CLIENT_BYTES && self.may_take(bytes, &shared)
    }

    /// Returns whether this client holds shared memory while clients wait for some.
    pub fn is_in_the_way(&self) -> bool {
        let shared = self.budget.0.lock();
        self.held_bytes() > OWN_BYTES && !shared.line.is_empty()
    }

    fn may_take(&self, bytes: usize, shared: &Shared) -> bool {
        let held = self.held_bytes();
        let needed = shared_part(held + bytes) - shared_part(held);
        let is_first = shared.line.front().is_none_or(|first| Arc::ptr_eq(first, &self.wake));
        needed == 0 || (is_first && shared.used_bytes + needed <= SHARED_BYTES)
    }

    fn held_bytes(&self) -> usize {
        self.held_bytes.load(Ordering::Relaxed)
    }

    /// Sets the total that this client holds.
    fn hold(&self, bytes: usize, shared: &mut Shared) {
        shared.used_bytes -= shared_part(self.held_bytes());
        shared.used_bytes += shared_part(bytes);
        self.held_bytes.store(bytes, Ordering::Relaxed);
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let account = self.account;
        let mut shared = account.budget.0.lock();
        account.hold(account.held_bytes() - self.bytes, &mut shared);
        account.wake.notify_one();
        shared.wake_first();
    }
}

impl Shared {
    fn wake_first(&self) {
        if let Some(first) = self.line.front() {
            first.notify_one();
        }
    }
}

fn shared_part(held_bytes: usize) -> usize {
    held_bytes.saturating_sub(OWN_BYTES)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn a_client_cannot_take_the_whole_budget() {
        let budget = Budget::default();
        let client = Account::new(&budget);
        let reservation = client.reserve(MAX_CLIENT_BYTES);
        assert!(!client.has_capacity(1));
        assert!(Account::new(&budget).has_capacity(MAX_CLIENT_BYTES));
        drop(reservation);
        assert!(client.has_capacity(MAX_CLIENT_BYTES));
    }

    #[test]
    fn large_replies_wait_in_line_and_small_ones_pass() {
        let budget = Budget::default();
        let [first, second, waiting, late] = [(); 4].map(|()| Account::new(&budget));
        let first_reservation = first.reserve(MAX_CLIENT_BYTES);
        let _second_reservation = second.reserve(MAX_CLIENT_BYTES / 2);
        assert!(!first.is_in_the_way());
        assert!(late.has_capacity(2 * OWN_BYTES));
        assert!(!waiting.has_capacity(MAX_CLIENT_BYTES));

        thread::scope(|scope| {
            let waiter = scope.spawn(|| waiting.reserve(MAX_CLIENT_BYTES));
            while !first.is_in_the_way() && !waiter.is_finished() {
                thread::yield_now();
            }
            assert!(!late.has_capacity(2 * OWN_BYTES));
            let _small = late.reserve(OWN_BYTES);
            assert!(!late.is_in_the_way());
            drop(first_reservation);
            waiter.join().unwrap();
        });
        assert!(!second.is_in_the_way());
    }
}
