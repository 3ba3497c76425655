//! The threads that run the user's code.

use std::num::NonZero;
use std::{io, thread};

use async_task::{Runnable, Task};
use crossbeam_channel::{Sender, unbounded};

/// The user's types decode recursively, and their frames can be large. A stack takes memory only as far as it is used.
const STACK_BYTES: usize = 16 << 20;

/// Runs futures that may block.
///
/// Unlike a closure in `spawn_blocking`, a future frees its thread while it waits for the cluster. So a few threads
/// serve all commands, and one wake-up of a thread finishes a whole batch of them.
///
/// The threads end with the last handle and the last task.
#[derive(Clone, Debug)]
pub(super) struct Pool {
    /// A task is in the queue at most once, and holds the places of its request. That bounds the queue.
    queue: Sender<Runnable>,
}

impl Pool {
    pub(super) fn start(name: &str) -> io::Result<Self> {
        let (queue, runnables) = unbounded::<Runnable>();
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        for _ in 0..cores.clamp(2, 4) {
            let runnables = runnables.clone();
            let builder = thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES);
            builder.spawn(move || {
                for runnable in runnables {
                    runnable.run();
                }
            })?;
        }
        Ok(Self { queue })
    }

    /// Starts a future, which must not panic. Dropping the task cancels it.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        let queue = self.queue.clone();
        let (runnable, task) = async_task::spawn(future, move |runnable| {
            // The threads receive as long as this sender exists.
            let _ = queue.send(runnable);
        });
        runnable.schedule();
        task
    }
}
