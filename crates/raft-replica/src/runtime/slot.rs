//! Passes the result of a batch to the callers that wait for it.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Waker;
use std::time::Duration;

use crate::engine::Refusal;
use crate::machine::{Outcome, Outcomes, UNIT};

/// How long a batch of commands or reads may wait for the one before it.
pub(super) const MAX_HOLD: Duration = Duration::from_millis(2);

/// The place of the result of a batch.
#[derive(Debug, Default)]
pub(super) struct Slot {
    result: OnceLock<Completion>,
    /// The waiting tasks, by their positions in the batch.
    wakers: Mutex<BTreeMap<usize, Waker>>,
    /// Unlike that of `parking_lot`, this wakes all waiting threads with one system call.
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
    /// The server stopped, because `apply` failed at the command in this position, with this `Entry::index`.
    Failed {
        position: usize,
        index: u64,
    },
}

impl Slot {
    pub(super) fn claim(self: &Arc<Self>, position: usize) -> Claim {
        Claim { slot: Arc::clone(self), position }
    }

    /// Sets the result, unless there is one.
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

/// One caller's part of the result of a batch.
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

    /// Returns the outcome. A claim that is ready lacks one if it was refused, or if the server stopped.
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

    /// Returns why the command never left this process.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        match self.slot.result.get()? {
            Completion::Refused(refusal) => Some(*refusal),
            Completion::PartlyApplied { refusal, .. } if self.outcome().is_none() => Some(*refusal),
            _ => None,
        }
    }

    /// Wakes a task when the claim becomes ready. Check [`is_ready`](Self::is_ready) afterwards.
    pub(crate) fn register(&self, waker: &Waker) {
        let mut wakers = self.slot.lock();
        if !self.is_ready() {
            let replaced = wakers.insert(self.position, waker.clone());
            // The old waker may own other claims of this slot, which take the lock when they are dropped.
            drop(wakers);
            drop(replaced);
        }
    }

    /// Blocks until the claim is ready, or until the timeout.
    pub(crate) fn wait(&self, timeout: Duration) {
        if !self.is_ready() {
            let guard = self.slot.lock();
            // The result is not behind the lock, so poison does not matter.
            drop(self.slot.filled.wait_timeout_while(guard, timeout, |_| !self.is_ready()));
        }
    }
}

impl Drop for Claim {
    /// Forgets the task. A slot may stay empty for long, while any number of tasks give up.
    fn drop(&mut self) {
        if !self.is_ready() {
            let waker = self.slot.lock().remove(&self.position);
            // The waker may own other claims of this slot, so the lock must be free by now.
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
