//! Passes the result of a batch to the callers that wait for it.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Waker;
use std::time::Duration;

use crate::engine::Refusal;
use crate::machine::{Outcome, Outcomes, UNIT};

/// The longest time for which a batch of commands or reads is held back while earlier batches are
/// in flight.
pub(super) const MAX_HOLD: Duration = Duration::from_millis(2);

/// A cell that receives the result of a batch once. All callers in the batch share it, each through
/// a `Claim`.
#[derive(Debug, Default)]
pub(super) struct Slot {
    result: OnceLock<Completion>,
    /// The waiting tasks, by their positions in the batch.
    wakers: Mutex<BTreeMap<usize, Waker>>,
    /// Wakes the blocked threads. This is the standard library's `Condvar` because it wakes all of
    /// them with one system call, which the `Condvar` of `parking_lot` does not.
    filled: Condvar,
}

#[derive(Debug)]
pub(super) enum Completion {
    Applied(Arc<Outcomes>),
    /// The commands at the `kept` positions were applied, and the others were refused.
    PartlyApplied {
        outcomes: Arc<Outcomes>,
        kept: Vec<usize>,
        refusal: Refusal,
    },
    Refused(Refusal),
    Readable,
    Stopped,
    /// The server stopped because `apply` failed on a command of this batch. `position` is the
    /// command's position in the batch, and `index` is its `Entry::index`.
    Failed {
        position: usize,
        index: u64,
    },
}

impl Slot {
    pub(super) fn claim(self: &Arc<Self>, position: usize) -> Claim {
        Claim { slot: Arc::clone(self), position }
    }

    /// Sets the result and wakes all waiting callers. If the slot already has a result, the earlier
    /// result is kept.
    pub(super) fn fill(&self, result: Completion) {
        self.result.get_or_init(|| result);
        let wakers = mem::take(&mut *self.lock());
        self.filled.notify_all();
        for waker in wakers.into_values() {
            waker.wake();
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<usize, Waker>> {
        self.wakers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A handle with which one caller waits for a batch, and then gets the result of its own command or
/// read.
#[derive(Debug)]
pub(crate) struct Claim {
    slot: Arc<Slot>,
    position: usize,
}

impl Claim {
    /// Returns the claim of a command that was refused at once.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn refused(refusal: Refusal) -> Self {
        Self::completed(Completion::Refused(refusal))
    }

    pub(super) fn completed(result: Completion) -> Self {
        let slot = Arc::<Slot>::default();
        slot.fill(result);
        slot.claim(0)
    }

    pub(super) fn is_first(&self) -> bool {
        self.position == 0
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.slot.result.get().is_some()
    }

    /// Returns the outcome of this caller's request. Returns `None` if the claim is not ready yet,
    /// if the request was refused, or if the server stopped.
    pub(crate) fn outcome(&self) -> Option<Outcome<'_>> {
        match self.slot.result.get()? {
            Completion::Applied(outcomes) => Some(outcomes.get(self.position)),
            Completion::PartlyApplied { outcomes, kept, .. } => {
                match kept.binary_search(&self.position) {
                    Ok(position) => Some(outcomes.get(position)),
                    Err(_) => None,
                }
            }
            Completion::Readable => Some(Ok(UNIT)),
            Completion::Refused(_) | Completion::Stopped | Completion::Failed { .. } => None,
        }
    }

    /// Returns the `Entry::index` of a command that reached the state machine.
    pub(crate) fn index(&self) -> Option<u64> {
        match self.slot.result.get()? {
            Completion::Applied(outcomes) => outcomes.index(self.position),
            Completion::PartlyApplied { outcomes, kept, .. } => {
                outcomes.index(kept.binary_search(&self.position).ok()?)
            }
            Completion::Failed { position, index } => {
                (*position == self.position).then_some(*index)
            }
            Completion::Readable | Completion::Refused(_) | Completion::Stopped => None,
        }
    }

    /// Returns the reason if the command was refused. A refused command was never sent to a leader.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        match self.slot.result.get()? {
            Completion::Refused(refusal) => Some(*refusal),
            Completion::PartlyApplied { refusal, .. } if self.outcome().is_none() => Some(*refusal),
            _ => None,
        }
    }

    /// Registers a waker to be woken when the claim becomes ready. The caller must check
    /// [`is_ready`](Self::is_ready) afterwards, because nothing is registered if the claim is ready
    /// already.
    pub(crate) fn register(&self, waker: &Waker) {
        let mut wakers = self.slot.lock();
        if !self.is_ready() {
            let replaced = wakers.insert(self.position, waker.clone());
            // Release the lock before dropping the old waker. That waker may own other claims on
            // this slot, and dropping a claim takes the same lock, which would deadlock.
            drop(wakers);
            drop(replaced);
        }
    }

    /// Blocks until the claim is ready, or until the timeout.
    pub(crate) fn wait(&self, timeout: Duration) {
        if !self.is_ready() {
            let guard = self.slot.lock();
            // A poisoned lock can be ignored, because the lock does not protect the result.
            drop(self.slot.filled.wait_timeout_while(guard, timeout, |_| !self.is_ready()));
        }
    }
}

impl Drop for Claim {
    /// Removes this claim's waker from the slot. A slot may stay empty for a long time, and the
    /// wakers of tasks that gave up would otherwise accumulate without limit.
    fn drop(&mut self) {
        if !self.is_ready() {
            let waker = self.slot.lock().remove(&self.position);
            // Drop the waker only after the lock is released. The waker may own other claims on
            // this slot, and dropping those takes the same lock.
            drop(waker);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicBool);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[test]
    fn the_latest_task_of_each_claim_is_woken() {
        let slot = Arc::<Slot>::default();
        let claims = [0, 1].map(|position| slot.claim(position));
        let tasks: [Arc<Task>; 3] = Default::default();
        for (position, task) in [0, 0, 1].into_iter().zip(&tasks) {
            claims[position].register(&Arc::clone(task).into());
        }
        slot.fill(Completion::Readable);
        assert_eq!(tasks.map(|task| task.0.load(Ordering::Relaxed)), [false, true, true]);
    }

    #[test]
    fn a_slot_does_not_keep_a_task_that_has_given_up() {
        let slot = Arc::<Slot>::default();
        let task = Arc::<Task>::default();
        let claim = slot.claim(0);
        claim.register(&Arc::clone(&task).into());
        drop(claim);
        assert_eq!(Arc::strong_count(&task), 1);
    }
}
