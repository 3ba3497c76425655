//! What the application's code can do within a running service.

use std::marker::PhantomData;
use std::time::Duration;
use std::{fmt, thread};

use crate::service::error::ServiceFailure;
use crate::service::serve_loop;
use crate::service::shared::SharedServiceState;
use crate::service::spawner::{IdleThread, ThreadSpawner};
use crate::service::tasks::{Task, TaskKind};
use crate::{
    Asker, BoxError, Config, Envelope, Flusher, Monitor, PeerChanges, Pid, Receiver,
    ReconfigureError, SecretKey, Sender,
};

/// A running [`Service`](crate::Service), in the form of a handle that the closure of
/// [`run`](crate::Service::run) gets.
///
/// A scope is `Copy`, so a `move` closure can take it along to another thread. As with
/// [`thread::scope`], its threads can borrow the variables from outside the closure of `run`.
///
/// A scope has no channel of events, because each event goes to only one reader, and the service
/// itself is that reader. Handle events with [`on_event`](crate::Service::on_event).
#[derive(Clone, Copy)]
pub struct Scope<'scope, 'env: 'scope> {
    /// The inbox, for a `select!` loop in place of [`serve`](Self::serve). Read it until it ends,
    /// which is how such a loop learns of the stop. The example `election` does that.
    ///
    /// Such a loop also gets questions during the stop, and each one prolongs the stop. So
    /// [decline](Asker::decline) them yourself if they take long.
    ///
    /// **Do not take messages from it while `serve` runs,** or a stop can reorder them. For
    /// batches, write the whole loop yourself. If `store` fails in this example, only the messages
    /// after the failed batch are [unread](crate::ServiceError::unread):
    ///
    /// ```
    /// use raft_cluster::{BoxError, Envelope, Scope};
    ///
    /// fn store_in_batches(
    ///     service: Scope,
    ///     mut store: impl FnMut(Vec<Envelope>) -> Result<(), BoxError>,
    /// ) -> Result<(), BoxError> {
    ///     for first in service.inbox {
    ///         let mut batch = vec![first];
    ///         batch.extend(service.inbox.try_iter().take(99));
    ///         store(batch)?;
    ///     }
    ///     Ok(())
    /// }
    /// # use raft_cluster::{Config, Pid, Server, Service, Stop};
    /// # let (config, stop) = (Config::local(2), Stop::new());
    /// # let (mailbox, _server) = Server::start(&config, Pid::new(2))?;
    /// # for id in 0..250 {
    /// #     mailbox.outbox.send(Envelope::broadcast("row").with_id(id))?;
    /// # }
    /// # let mut stored = Vec::new();
    /// # Service::new(&config, Pid::new(1), stop.clone()).run(|service| {
    /// #     store_in_batches(service, |batch| {
    /// #         assert!(batch.len() <= 100);
    /// #         stored.extend(batch.iter().map(|envelope| envelope.msg_id));
    /// #         Ok(if stored.len() == 250 { stop.request() })
    /// #     })
    /// # })?;
    /// # assert!(stored.into_iter().eq(0..250));
    /// # Ok::<(), BoxError>(())
    /// ```
    pub inbox: &'scope Receiver<Envelope>,
    /// The [outbox](crate::Mailbox::outbox). It stays open until the service's threads have ended.
    pub outbox: &'scope Sender<Envelope>,
    /// Asks and answers questions.
    pub asker: &'scope Asker,
    /// Reads the pids, the statistics and the state of each peer.
    pub monitor: &'scope Monitor,
    /// Waits until the messages that you have sent have entered a peer's inbox.
    pub flusher: &'scope Flusher,
    pub(super) shared: &'scope SharedServiceState,
    threads: &'scope dyn ThreadSpawner<'scope>,
    env: PhantomData<&'env mut &'env ()>,
}

impl<'scope> Scope<'scope, '_> {
    pub(super) fn new(
        shared: &'scope SharedServiceState,
        threads: &'scope dyn ThreadSpawner<'scope>,
    ) -> Self {
        Self {
            inbox: &shared.mailbox.inbox,
            outbox: &shared.mailbox.outbox,
            asker: &shared.asker,
            monitor: &shared.monitor,
            flusher: &shared.flusher,
            shared,
            threads,
            env: PhantomData,
        }
    }

    /// Calls `handler` on this thread for each message in order. Returns when the service stops,
    /// after handling the rest of the inbox. Skips the questions that are no longer
    /// [awaited](Asker::is_awaited), and declines the questions that have not reached the handler
    /// when the drain begins.
    ///
    /// - **An error for a question** [refuses](Asker::refuse) it, and the service goes on. The
    ///   caller gets the text of the error, so keep secrets out of it.
    /// - **An error for any other message** stops the service, because nobody else would learn of
    ///   it. If a peer's bad message must not stop you, log the error and return `Ok`.
    /// - **A panic** refuses its question, and stops the service. Further questions are
    ///   [declined](Asker::decline), so that they run elsewhere. The other messages in the inbox
    ///   have nowhere else to go, so the handler still gets them. If a panic can leave your state
    ///   broken, keep it in a `Mutex`, which the panic poisons.
    ///
    /// This call returns normally in each case, and [`run`](crate::Service::run) reports the
    /// failure.
    ///
    /// The handler can put a question aside, but must then answer or decline it before the service
    /// ends. While the handler waits for a peer, all other clients wait too, and two services can
    /// [deadlock](crate::Mailbox#deadlocks). `answer` never waits, but `send` and `ask` can.
    ///
    /// ```
    /// use std::collections::HashMap;
    /// use raft_cluster::Scope;
    ///
    /// /// Counts the words that arrive as messages, and answers questions with their counts.
    /// fn count_words(service: Scope, counts: &mut HashMap<String, u64>) {
    ///     service.serve(|envelope| {
    ///         let word = String::from_utf8_lossy(&envelope.msg).into_owned();
    ///         if envelope.is_question() {
    ///             let count = counts.get(&word).ok_or("no such word")?;
    ///             service.asker.answer_json(&envelope, count)?;
    ///         } else {
    ///             *counts.entry(word).or_default() += 1;
    ///         }
    ///         Ok(())
    ///     });
    /// }
    /// # use raft_cluster::{Config, Envelope, Pid, Server, Service, Stop};
    /// # let (config, timeout) = (Config::local(2), std::time::Duration::from_secs(60));
    /// # let counter = Service::new(&config, Pid::new(1), Stop::new());
    /// # std::thread::spawn(|| counter.run(|service| Ok(count_words(service, &mut HashMap::new()))));
    /// # let (mailbox, client) = Server::start(&config, Pid::new(2))?;
    /// # for word in ["to", "be", "to"] {
    /// #     mailbox.outbox.send(Envelope::broadcast(word))?;
    /// # }
    /// # client.flush(Pid::new(1), timeout)?;
    /// # let count = |word| client.asker().ask(Pid::new(1), word, timeout);
    /// # assert_eq!(count("to")?.msg, "2");
    /// # assert!(count("or").is_err_and(|error| error.to_string().contains("no such word")));
    /// # Ok::<(), raft_cluster::BoxError>(())
    /// ```
    #[track_caller]
    pub fn serve(self, handler: impl FnMut(Envelope) -> Result<(), BoxError>) {
        serve_loop::run(self.shared, Task::of_caller(TaskKind::Handler), handler);
        self.shared.handle_serve_returned();
    }

    /// Works like [`serve`](Self::serve), but on `threads` threads, which always include the
    /// calling thread. Messages can therefore overtake each other. Returns once all threads are
    /// done.
    #[track_caller]
    #[doc(alias = "workers", alias = "pool")]
    pub fn serve_parallel(
        self,
        threads: usize,
        handler: impl Fn(Envelope) -> Result<(), BoxError> + Sync,
    ) {
        let task = Task::of_caller(TaskKind::Handler);
        let serve = || serve_loop::run(self.shared, task, &handler);
        thread::scope(|pool| {
            for _ in 1..threads {
                match pool.start_thread("service-handler") {
                    Ok(thread) => thread.run(serve),
                    Err(error) => self.shared.fail(ServiceFailure::error(task, error)),
                }
            }
            serve();
        });
        self.shared.handle_serve_returned();
    }

    /// Calls `work` on a new thread. Its error or panic stops the service, and `Ok` only ends the
    /// thread.
    ///
    /// Nothing tells the thread to stop: the service waits for it, so it can finish its work. A
    /// thread that reads a channel ends once the channel is empty and disconnected. So create the
    /// channel *within* the closure of [`run`](crate::Service::run). The `Sender` is then dropped
    /// when the closure returns:
    ///
    /// ```no_run
    /// use std::fs::File;
    /// use std::io::Write;
    /// use std::os::unix::fs::OpenOptionsExt;
    /// use raft_cluster::crossbeam_channel::bounded;
    /// use raft_cluster::{Bytes, Config, Pid, Service, Stop};
    ///
    /// let config = Config::load("config.json")?;
    /// let mut file = File::options().append(true).create(true).mode(0o600).open("journal")?;
    /// Service::new(&config, Pid::new(1), Stop::on_signals()?).run(|service| {
    ///     let (queue, records) = bounded::<Bytes>(100);
    ///     service.spawn(move || {
    ///         for record in records {
    ///             file.write_all(&record)?;
    ///         }
    ///         Ok(file.sync_all()?)
    ///     });
    ///     service.serve(|envelope| Ok(queue.send(envelope.msg)?));
    ///     Ok(())
    /// })?;
    /// # Ok::<(), raft_cluster::BoxError>(())
    /// ```
    ///
    /// For work that never ends by itself, use [`every`](Self::every). A thread that cannot be
    /// woken, as in `accept` or a read of stdin, needs [`thread::spawn`]. The service does not wait
    /// for such a thread, so a message that it sends during the stop can be lost without an error.
    #[track_caller]
    pub fn spawn(self, work: impl FnOnce() -> Result<(), BoxError> + Send + 'scope) {
        let task = Task::of_caller(TaskKind::Thread);
        match self.threads.start_thread("service-thread") {
            Ok(thread) => self.run_task(thread, task, work),
            Err(error) => self.shared.fail(ServiceFailure::error(task, error)),
        }
    }

    /// Calls `work` again and again on a new thread, with a pause of `interval` before each call.
    /// Its error or panic ends the thread, and stops the service.
    ///
    /// When the closure of [`run`](crate::Service::run) has returned, the pause ends, and `work` is
    /// called **one last time**. That call sees the effects of the last message, so a thread that
    /// writes out a whole buffer each time loses nothing. The last call does not wait for the
    /// service's other threads, though. To take work from those threads, or to handle one item at a
    /// time, use a channel and [`spawn`](Self::spawn).
    ///
    /// A regular call may have just begun when the closure returns. The last call still follows it,
    /// so the stop can take as long as two calls.
    ///
    /// The last call also follows a save in the closure. So if `work` changes your state, it must
    /// save the state too, and both must hold the state's `Mutex` while they save.
    ///
    /// ```no_run
    /// use std::sync::atomic::{AtomicU64, Ordering};
    /// use std::time::Duration;
    /// use raft_cluster::{Config, Envelope, Pid, Service, Stop};
    ///
    /// const COLLECTOR: Pid = Pid::new(2);
    ///
    /// let config = Config::load("config.json")?;
    /// let unreported = &AtomicU64::new(0);
    /// Service::new(&config, Pid::new(1), Stop::on_signals()?).run(|service| {
    ///     service.every(Duration::from_secs(10), move || {
    ///         let count = unreported.swap(0, Ordering::Relaxed);
    ///         Ok(service.outbox.send(Envelope::json(COLLECTOR, &count)?)?)
    ///     });
    ///     service.serve(|_envelope| {
    ///         unreported.fetch_add(1, Ordering::Relaxed);
    ///         Ok(())
    ///     });
    ///     Ok(())
    /// })?;
    /// # Ok::<(), raft_cluster::BoxError>(())
    /// ```
    #[track_caller]
    #[doc(alias = "tick", alias = "timer", alias = "interval")]
    pub fn every(
        self,
        interval: Duration,
        mut work: impl FnMut() -> Result<(), BoxError> + Send + 'scope,
    ) {
        let closure_ended = &self.shared.closure_ended;
        self.spawn(move || {
            while !closure_ended.opens_within(interval) {
                work()?;
            }
            work()
        });
    }

    /// Works like [`Server::outbox_to`](crate::Server::outbox_to).
    pub fn outbox_to(self, pid: Pid) -> Option<Sender<Envelope>> {
        self.shared.server.outbox_to(pid)
    }

    /// Works like [`Server::reconfigure`](crate::Server::reconfigure).
    ///
    /// # Errors
    ///
    /// If the change is not possible. Log the error instead of returning it, because one bad
    /// configuration file would otherwise stop the service.
    pub fn reconfigure(self, config: &Config) -> Result<PeerChanges, ReconfigureError> {
        self.shared.server.reconfigure(config)
    }

    /// Works like [`Server::reconfigure_with_key`](crate::Server::reconfigure_with_key).
    ///
    /// # Errors
    ///
    /// As for [`reconfigure`](Self::reconfigure).
    pub fn reconfigure_with_key(
        self,
        config: &Config,
        secret_key: SecretKey,
    ) -> Result<PeerChanges, ReconfigureError> {
        self.shared.server.reconfigure_with_key(config, secret_key)
    }

    /// Runs `work` on `thread`. The `task` counts as running before this call returns, even if the
    /// thread has not begun the work yet.
    pub(super) fn run_task(
        self,
        thread: IdleThread<'scope>,
        task: Task,
        work: impl FnOnce() -> Result<(), BoxError> + Send + 'scope,
    ) {
        let shared = self.shared;
        let running = shared.tasks.enter(task);
        thread.run(move || {
            shared.call_application(task, work);
            drop(running);
        });
    }
}

impl fmt::Debug for Scope<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scope").field("pid", &self.monitor.pid()).finish_non_exhaustive()
    }
}
