//! Starts threads.

use std::thread::{self, JoinHandle};

use anyhow::{Context, Result};
use crossbeam_channel::{Sender, bounded};

/// Starts a named thread. If the system cannot create another thread, this returns an error,
/// whereas `thread::spawn` would panic.
pub fn spawn<T: Send + 'static>(
    name: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<T>> {
    thread::Builder::new().name(name.to_owned()).spawn(run).context("cannot start a thread")
}

type Task<T> = Box<dyn FnOnce() -> T + Send>;

/// A thread that is already running, and waits for its task. It ends if this value is dropped.
///
/// A program reserves its threads before it starts a server, so that it cannot fail afterwards.
pub struct Reserved<T> {
    task: Sender<Task<T>>,
    thread: JoinHandle<Option<T>>,
}

impl<T: Send + 'static> Reserved<T> {
    pub fn new(name: &str) -> Result<Self> {
        let (task, tasks) = bounded::<Task<T>>(1);
        let thread = spawn(name, move || tasks.recv().ok().map(|task| task()))?;
        Ok(Self { task, thread })
    }

    /// Runs `task` on the thread. Joining the thread then returns `Some`.
    pub fn run(self, task: impl FnOnce() -> T + Send + 'static) -> JoinHandle<Option<T>> {
        // The thread waits for this task, so the channel is open.
        let _ = self.task.send(Box::new(task));
        self.thread
    }
}
