//! Workers, which are user-defined threads that run alongside a server and stop with it.

use std::fmt;
use std::panic::{self, AssertUnwindSafe};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{self, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use raft_replica::{Pid, Replica, large_stack_thread};
use tokio::sync::watch;

use crate::api::Leader;
use crate::error::{Context, Error};
use crate::service::Service;
use crate::stop::Stop;

/// The handle that a [worker](crate::Program::worker) uses to reach its server. A worker is a
/// thread that runs on each server and, unlike `apply`, may cause side effects.
///
/// The usual worker delivers an *outbox*. `apply` pushes each mail to a
/// [`Feed`](raft_replica::Feed), and the worker on the leader sends it and then proposes a command
/// that removes it:
///
/// ```no_run
/// # use std::time::Duration;
/// # use raft_service::raft_replica::{EventId, Feed};
/// # use raft_service::{Entry, Service, StateMachine, Worker};
/// # #[derive(Clone, serde::Serialize, serde::Deserialize)]
/// struct Shop {
///     outbox: Feed<String>,
/// }
///
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// enum Command {
///     /// Calls `outbox.drop_through(id)`. `frees_space` returns true for it, so that it works on full disks.
///     Sent { id: EventId },
/// }
///
/// # impl StateMachine for Shop {
/// #     type Command = Command;
/// #     type Response = ();
/// #     fn apply(&mut self, _: Command, _: &Entry) {}
/// # }
/// # impl Service for Shop {
/// #     type Query = ();
/// #     type Answer = ();
/// #     fn query(&self, _: &()) {}
/// # }
/// # fn send(_: &str, _: &str) -> Result<(), Box<dyn std::error::Error>> { Ok(()) }
/// fn deliver(worker: &Worker<Shop>) {
///     let oldest = |shop: &Shop| shop.outbox.iter().next().map(|(id, mail)| (id, mail.clone()));
///     while let Some((id, mail)) = worker.wait_as_leader(oldest) {
///         if let Err(error) = send(&format!("outbox-{id}"), &mail) {
///             tracing::warn!("cannot send mail {id}: {error}");
///             worker.pause(Duration::from_secs(1));
///             continue;
///         }
///         while let Err(error) = worker.replica().propose(&Command::Sent { id }) {
///             tracing::warn!("cannot acknowledge mail {id}: {error}");
///             if worker.is_stopping() {
///                 return;
///             }
///             worker.pause(Duration::from_secs(1));
///         }
///     }
/// }
/// ```
///
/// This delivers each mail **at least once**. A server can fail after it has sent the mail and
/// before the command removes it, and a former leader may still be sending while the new one
/// begins. Give the receiver a key made of the feed's name and the id, so that it can drop
/// duplicates, and let [`may_propose`](crate::Service::may_propose) refuse `Sent` from clients.
///
/// Handle errors instead of panicking. A panic stops the server, and the next leader would try the
/// same mail and stop too.
///
/// # Stopping
///
/// A server that is stopping tells its workers so after the [drain](crate::Options::drain), and
/// keeps its replica running for up to 20 s until they return. A worker can therefore finish and
/// acknowledge its current delivery before the server hands over its leadership. Other leader
/// changes do not wait for workers.
///
/// The blocking methods of this type return as soon as the worker must stop. Those of the replica
/// do not, so they keep working for the last delivery.
pub struct Worker<S: Service> {
    pid: Pid,
    replica: Arc<Replica<S>>,
    leader: Leader,
    stop: Stop,
}

impl<S: Service> Worker<S> {
    /// Returns this server's replica. Commands that you propose through it skip `check`.
    pub fn replica(&self) -> &Replica<S> {
        &self.replica
    }

    /// Blocks until this server is the leader and `find` returns `Some` for the current state, and
    /// returns that result. Returns `None` once the worker must stop.
    ///
    /// `find` sees every command that was answered before this call, and runs again after each
    /// change. As in [`Replica::wait_for`], it should be quick, and must not call the replica.
    pub fn wait_as_leader<R>(&self, find: impl FnMut(&S) -> Option<R>) -> Option<R> {
        let found = async {
            tokio::select! {
                biased;
                () = self.stop.requested() => None,
                found = self.find_as_leader(find) => Some(found),
            }
        };
        block_on(found, Duration::MAX).flatten()
    }

    /// Sleeps for this long, or until the worker must stop.
    pub fn pause(&self, duration: Duration) {
        block_on(self.stop.requested(), duration);
    }

    /// Returns whether the worker must stop.
    pub fn is_stopping(&self) -> bool {
        self.stop.is_requested()
    }

    async fn find_as_leader<R>(&self, mut find: impl FnMut(&S) -> Option<R>) -> R {
        loop {
            self.leader.wait_until(|leader| leader == Some(self.pid)).await;
            tokio::select! {
                biased;
                () = self.leader.wait_until(|leader| leader != Some(self.pid)) => {}
                // An error is ignored. It means that this server has stopped or that its state has
                // diverged. The wait then ends when the server gives up its leadership, or when the
                // worker is told to stop.
                Ok(found) = self.replica.wait_for_async(&mut find) => return found,
            }
        }
    }
}

impl<S: Service> fmt::Debug for Worker<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("pid", &self.pid).finish_non_exhaustive()
    }
}

/// The name and the function that the user passed to `Program::worker`. Each server in the process
/// starts its own thread that runs this function.
pub(crate) struct WorkerSpec<S: Service> {
    pub name: String,
    pub work: Arc<Work<S>>,
}

type Work<S> = dyn Fn(&Worker<S>) + Send + Sync;

/// The workers of one server.
#[derive(Default)]
pub(crate) struct Workers {
    /// Tells the workers to stop. It also works in the other direction: a worker that panics
    /// requests this stop, and the server then shuts down.
    pub stop: Stop,
    /// The name of the first worker that panicked.
    panicked: Arc<OnceLock<String>>,
    /// Tracks whether any worker is still running. Each worker thread holds a receiver until it
    /// ends, so the channel is closed once all workers have finished.
    running: watch::Sender<()>,
}

impl Workers {
    pub(crate) fn start<S: Service>(
        &self,
        spec: &WorkerSpec<S>,
        pid: Pid,
        replica: Arc<Replica<S>>,
        leader: Leader,
    ) -> Result<(), Error> {
        let worker = Worker { pid, replica, leader, stop: self.stop.clone() };
        let name = spec.name.clone();
        let work = Arc::clone(&spec.work);
        let panicked = Arc::clone(&self.panicked);
        let running = self.running.subscribe();
        let run = move || {
            if panic::catch_unwind(AssertUnwindSafe(|| work(&worker))).is_err() {
                panicked.get_or_init(|| name);
                worker.stop.request();
            }
            drop(running);
        };
        let thread = large_stack_thread().name(spec.name.clone()).spawn(run);
        thread.context(format_args!("cannot start a thread for the worker `{}`", spec.name))?;
        Ok(())
    }

    /// Waits until all workers return.
    pub(crate) async fn finished(&self) {
        self.running.closed().await;
    }

    pub(crate) fn panicked(&self) -> Option<&str> {
        self.panicked.get().map(String::as_str)
    }
}

/// Blocks the current thread until the future completes, or returns `None` after the timeout. This
/// parks the thread instead of using a tokio runtime, because creating a runtime can fail, for
/// example if the process has run out of file descriptors.
fn block_on<T>(future: impl Future<Output = T>, timeout: Duration) -> Option<T> {
    let begun = Instant::now();
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut task::Context::from_waker(&waker)) {
            return Some(output);
        }
        thread::park_timeout(timeout.checked_sub(begun.elapsed())?);
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
