//! The threads that run the user's code.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::Cell;
use std::num::NonZero;
use std::{io, panic, thread};

use async_task::{Runnable, Task};
use crossbeam_channel::{Sender, unbounded};

/// The most characters of a logged panic. Its message may quote a request.
const MAX_PANIC_CHARS: usize = 4_096;

thread_local! {
    static IS_IN_POOL: Cell<bool> = const { Cell::new(false) };
}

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
            // A query may clone, encode and drop a value that is as deep as the state.
            let builder = raft_replica::large_stack_thread().name(name.to_owned());
            builder.spawn(move || {
                IS_IN_POOL.set(true);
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

/// Sends the panics of requests to the log. The default hook blocks while stderr is full. A query holds the lock of the
/// state meanwhile, so a client could stop `apply`.
///
/// Other panics may be fatal, and the log may drop or filter lines. So these still go to the previous hook.
pub(crate) fn log_panics_of_requests() {
    if cfg!(panic = "abort") {
        return;
    }
    let previous_hook = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if !IS_IN_POOL.get() {
            return previous_hook(panic);
        }
        let mut report: String = panic.to_string().chars().take(MAX_PANIC_CHARS).collect();
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            report = format!("{report}\n{backtrace}");
        }
        tracing::error!("a request has {report}");
    }));
}

#[cfg(test)]
mod tests {
    use std::fs;

    use parking_lot::Mutex;
    use tempfile::NamedTempFile;

    use super::*;

    #[tokio::test]
    async fn a_task_can_clone_encode_and_drop_a_deep_value() {
        #[derive(Clone, serde::Serialize)]
        struct Folder(Vec<Folder>);

        const LEVELS: usize = 100_000;
        let query = async {
            let state = (0..LEVELS).fold(Folder(Vec::new()), |child, _| Folder(vec![child]));
            let answer = state.clone();
            rmp_serde::to_vec(&answer).unwrap()
        };
        let encoded = Pool::start("test").unwrap().spawn(query).await;
        assert_eq!(encoded.len(), LEVELS + 1);
    }

    #[tokio::test]
    async fn only_the_panics_of_requests_go_to_the_log() {
        static PRINTED: Mutex<String> = Mutex::new(String::new());
        let default_hook = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            PRINTED.lock().push_str(&panic.to_string());
            default_hook(panic);
        }));
        log_panics_of_requests();

        let log = NamedTempFile::new().unwrap();
        let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
        let request = async {
            let _default = tracing::subscriber::set_default(subscriber);
            panic::catch_unwind(|| panic!("in a query")).unwrap_err();
        };
        Pool::start("test").unwrap().spawn(request).await;
        panic::catch_unwind(|| panic!("in apply")).unwrap_err();

        assert!(fs::read_to_string(log.path()).unwrap().contains("in a query"));
        let printed = PRINTED.lock().clone();
        assert!(printed.contains("in apply"));
        assert!(!printed.contains("in a query"));
    }
}
