//! Thread pools for work that would block the HTTP threads, such as the user's code and TLS
//! handshakes.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::Cell;
use std::num::NonZero;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::{io, panic, thread};

use async_task::{Runnable, Task};
use crossbeam_channel::{Sender, unbounded};
use raft_replica::raft_cluster::shortened;

/// The maximum length of a logged panic message, in bytes. A limit is needed because the
/// message may quote a large request.
const MAX_PANIC_BYTES: usize = 4_096;

thread_local! {
    static IS_IN_POOL: Cell<bool> = const { Cell::new(false) };
}

/// Runs futures that may block.
///
/// Unlike a closure in `spawn_blocking`, a future frees its thread while it waits for the cluster.
/// A few threads can therefore serve all commands, and one wake-up of a thread finishes a whole
/// batch of them.
///
/// The threads exit once all clones of the pool and all of its tasks have been dropped.
#[derive(Clone, Debug)]
pub(crate) struct Pool {
    /// The tasks that are ready to run. The channel is unbounded, but its length is limited
    /// indirectly: each task is queued at most once, and belongs to an admitted request or to a
    /// connection, both of which are limited in number.
    queue: Sender<Runnable>,
}

/// A handle to a task. Unlike a plain `Task`, dropping this handle lets the task keep running.
pub(crate) struct Uncancellable<T>(Option<Task<T>>);

impl Pool {
    /// Starts threads for the library's own work.
    pub(crate) fn start(name: &str, threads: usize) -> io::Result<Self> {
        Self::with_threads(name, threads, thread::Builder::new)
    }

    /// Starts threads for the user's code. They have large stacks, because cloning, encoding and
    /// dropping a value are recursive, and the user's values may be nested as deeply as the state
    /// itself.
    pub(crate) fn for_user_code(name: &str) -> io::Result<Self> {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        Self::with_threads(name, cores.clamp(2, 4), raft_replica::large_stack_thread)
    }

    fn with_threads(
        name: &str,
        threads: usize,
        new_builder: fn() -> thread::Builder,
    ) -> io::Result<Self> {
        let (queue, runnables) = unbounded::<Runnable>();
        for _ in 0..threads {
            let runnables = runnables.clone();
            new_builder().name(name.to_owned()).spawn(move || {
                IS_IN_POOL.set(true);
                for runnable in runnables {
                    runnable.run();
                }
            })?;
        }
        Ok(Self { queue })
    }

    /// Runs a future on the pool. The future must not panic. Dropping the returned task cancels the
    /// future.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        let queue = self.queue.clone();
        let (runnable, task) = async_task::spawn(future, move |runnable| {
            // The send cannot fail, because the threads keep their receivers for as long as any
            // sender exists.
            let _ = queue.send(runnable);
        });
        runnable.schedule();
        task
    }

    /// Works like [`spawn`](Self::spawn), but the future runs to its end even if the result is no
    /// longer awaited.
    pub(crate) fn spawn_to_completion<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Uncancellable<T> {
        Uncancellable(Some(self.spawn(future)))
    }
}

impl<T> Future for Uncancellable<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        self.0.as_mut().map_or(Poll::Pending, |task| Pin::new(task).poll(cx))
    }
}

impl<T> Drop for Uncancellable<T> {
    fn drop(&mut self) {
        if let Some(task) = self.0.take() {
            task.detach();
        }
    }
}

/// Installs a panic hook that writes panics on the pool's threads to the log instead of stderr.
///
/// The default hook blocks while stderr is a full pipe. A query that panics still holds the lock on
/// the state while the hook runs, so a client that provokes such panics could block `apply`.
///
/// Other panics still go to the previous hook, because they may be fatal and the log may drop or
/// filter lines.
pub(crate) fn log_panics_of_requests() {
    if cfg!(panic = "abort") {
        return;
    }
    let previous_hook = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if !IS_IN_POOL.get() {
            return previous_hook(panic);
        }
        // Replace control characters. The message may quote a client's input, and a line break in
        // that input would let the client forge log lines.
        let message = panic.to_string().replace(char::is_control, " ");
        let mut report = shortened(message, MAX_PANIC_BYTES);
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

    impl Pool {
        /// Returns a pool that runs its tasks on the current runtime, once per millisecond. With
        /// real threads, a paused clock would jump ahead while they work.
        pub(crate) fn in_virtual_time() -> Self {
            let (queue, runnables) = unbounded::<Runnable>();
            tokio::spawn(async move {
                loop {
                    for runnable in runnables.try_iter() {
                        runnable.run();
                    }
                    tokio::time::sleep(std::time::Duration::from_millis(1)).await;
                }
            });
            Self { queue }
        }
    }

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
        let encoded = Pool::for_user_code("test").unwrap().spawn(query).await;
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
        Pool::for_user_code("test").unwrap().spawn(request).await;
        panic::catch_unwind(|| panic!("in apply")).unwrap_err();

        assert!(fs::read_to_string(log.path()).unwrap().contains("in a query"));
        let printed = PRINTED.lock().clone();
        assert!(printed.contains("in apply"));
        assert!(!printed.contains("in a query"));
    }
}
