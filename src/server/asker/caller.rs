//! Calls that do not block: any number of them can be open on one thread.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, unbounded};
use serde::Serialize;

use super::{Asker, with_diagnosis};
use crate::id::Pid;
use crate::message::{Envelope, to_json};
use crate::no_answer::NoAnswer;
use crate::threads::calls::{CallSetId, SharedCallTable};
use crate::wait;

type KeyedResult<K> = (K, Result<Envelope, NoAnswer>);

impl Asker {
    /// Returns a [`Caller`], which starts calls without waiting for them, and the channel of their
    /// [`Results`]. Each result comes with the key of its call, which can have any type.
    ///
    /// In the following example, `ask_quorum` asks all replicas at once, and returns as soon as a
    /// majority has answered, or no longer can. It waits for replicas that are down, unless you
    /// pass an asker that [fails fast](Self::fail_fast):
    ///
    /// ```
    /// use std::thread;
    /// use std::time::Duration;
    /// use raft_cluster::{Asker, Config, Envelope, Pid, Server};
    ///
    #[doc = include_str!("quorum.rs")]
    /// // Of the three replicas, only servers 3 and 4 run.
    /// let config = Config::local(4);
    /// let replicas = [Pid::new(2), Pid::new(3), Pid::new(4)];
    /// for &pid in &replicas[1..] {
    ///     let (mailbox, server) = Server::start(&config, pid)?;
    ///     let asker = server.asker();
    ///     thread::spawn(move || {
    ///         let _server = server;
    ///         for question in mailbox.inbox {
    ///             asker.answer(&question, "yes").expect("the answer is small");
    ///         }
    ///     });
    /// }
    ///
    /// let (_mailbox, client) = Server::start(&config, Pid::new(1))?;
    /// let votes = ask_quorum(&client.asker(), &replicas, "may I lead?").ok_or("no quorum")?;
    /// assert_eq!(votes.len(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "quorum", alias = "pipeline")]
    pub fn calls<K: Send + 'static>(&self) -> (Caller<K>, Results<K>) {
        let set = self.call_table.lock().open_set();
        // The channel needs no bound of its own, because it gets only one result for each call that
        // the application starts.
        let (results, receiver) = unbounded();
        let abandon_guard =
            Arc::new(AbandonOnDrop { set, call_table: Arc::clone(&self.call_table) });
        let set =
            Arc::new(CallSet { id: set, asker: self.clone(), results, detached: OnceLock::new() });
        let results = Results { abandon_guard, receiver, set: Arc::downgrade(&set) };
        (Caller(set), results)
    }
}

/// Starts calls without waiting for them, from any number of threads. [`Asker::calls`] returns one.
///
/// Like an asker, a caller counts as an outbox, and so does each of its calls until it ends.
pub struct Caller<K>(Arc<CallSet<K>>);

/// The state that a `Caller` shares with its clones and its open calls. The `results` channel
/// disconnects once all those callers are dropped and all those calls have ended.
struct CallSet<K> {
    id: CallSetId,
    asker: Asker,
    results: Sender<KeyedResult<K>>,
    /// Set by `Results::detach`. Holding the `AbandonOnDrop` here keeps the calls from being
    /// abandoned when the `Results` are dropped.
    detached: OnceLock<Arc<AbandonOnDrop>>,
}

impl<K: Send + 'static> Caller<K> {
    /// Starts a call that works like [`Asker::ask_any`]. This never blocks. The call's one result
    /// arrives in the [`Results`], together with `key`.
    ///
    /// All `Caller`s of a server together have at most 256 questions in flight to each peer, so
    /// that the peer has space to queue the answers. That space can still run out if the peer's
    /// queue also holds large answers that nobody waits for. Those are answers to calls that have
    /// just timed out, or to calls of this server's previous process.
    ///
    /// Questions beyond the 256 wait, and their timeouts run meanwhile. The questions for one peer
    /// are sent in the order in which their calls were started, even by different callers. Only a
    /// question from [`ask`](Asker::ask) can overtake them.
    ///
    /// A call keeps its message until it ends, and its answer until you take the result. To limit
    /// that memory, keep a fixed number of calls open: start the next call only when you take a
    /// result.
    ///
    /// The server's output thread enforces the timeouts, so a `tracing` subscriber that blocks
    /// delays them.
    pub fn start(&self, key: K, peers: &[Pid], msg: impl Into<Bytes>, timeout: Duration) {
        let set = Arc::clone(&self.0);
        let on_result = move |result| {
            // Sending fails only if the `Results` are gone, because the calls are detached or are
            // being abandoned. Nobody wants the result then.
            let _ = set.results.send((key, with_diagnosis(result, &set.asker.monitor)));
        };
        let Asker { call_table, on_absence, .. } = &self.0.asker;
        call_table.start(Some(self.0.id), peers, *on_absence, msg.into(), timeout, on_result);
    }

    /// Works like [`start`](Self::start), but sends the question as JSON.
    /// [`Envelope::parse_json`] reads an answer.
    ///
    /// # Errors
    ///
    /// If JSON cannot represent the question. No call is started then, so `key` gets no result.
    pub fn start_json(
        &self,
        key: K,
        peers: &[Pid],
        question: &(impl Serialize + ?Sized),
        timeout: Duration,
    ) -> Result<(), serde_json::Error> {
        self.start(key, peers, to_json(question)?, timeout);
        Ok(())
    }
}

impl<K> Clone for Caller<K> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<K> fmt::Debug for Caller<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Caller").finish_non_exhaustive()
    }
}

/// The keys and results of a [`Caller`]'s calls, in the order in which the calls end.
///
/// This dereferences to a [`Receiver`], so it has the same methods, and fits into `select!`. The
/// channel ends once the caller and its clones are dropped, and all their calls have ended. No stop
/// waits for open calls by itself. So after a `select!` loop, **drop the caller, and read the
/// results to their end,** as `docs/calls.md` shows. That page also says how to keep a clone of the
/// caller from blocking a service's stop.
///
/// Dropping this value and its clones abandons the calls, unless you [`detach`](Self::detach) them.
/// A question that has not left its outbox is then never sent, and `Caller::start` does nothing any
/// more. A question that has already left may still run, and counts as in flight until it is
/// answered or times out.
///
/// If a call ends just as you drop the results, its key is dropped on a thread of the server. So
/// the destructor of a key must neither block nor panic.
#[must_use = "dropping the results abandons the calls"]
pub struct Results<K> {
    /// Fields are dropped in order. This one comes first, so that the calls are abandoned before
    /// `receiver` is dropped.
    abandon_guard: Arc<AbandonOnDrop>,
    receiver: Receiver<KeyedResult<K>>,
    set: Weak<CallSet<K>>,
}

impl<K: Copy> Results<K> {
    /// Drops this value without abandoning the caller's calls. They go on until they end or time
    /// out, and so do the calls that the caller starts later.
    ///
    /// Nothing limits the number of such calls, and each keeps its message. Suppose that you start
    /// 1,000 calls per second to a dead replica, each with 1 KiB and a timeout of 30 s. They hold
    /// over 30 MB, and the replica gets that whole backlog when it returns. To avoid the memory use
    /// and the backlog, [fail fast](Asker::fail_fast).
    ///
    /// The end of the server still ends the calls: neither [`shutdown`](crate::Server::shutdown)
    /// nor [`finish`](crate::Server::finish) waits for them, so a slow replica may never get the
    /// last questions.
    ///
    /// The keys must be `Copy`, because a thread of the server drops them, and cannot risk a
    /// destructor that blocks or panics.
    pub fn detach(self) {
        if let Some(set) = self.set.upgrade() {
            set.detached.get_or_init(|| self.abandon_guard);
        }
    }
}

/// A guard that abandons a `Caller`'s calls when it is dropped, normally with the last clone of the
/// `Results`. The results channel cannot do this job: its `Sender` notices a dropped `Receiver`
/// only when it sends a result, and by then the waiting questions might have been sent.
struct AbandonOnDrop {
    set: CallSetId,
    call_table: Arc<SharedCallTable>,
}

impl Drop for AbandonOnDrop {
    fn drop(&mut self) {
        self.call_table.abandon(self.set);
    }
}

impl<K> Deref for Results<K> {
    type Target = Receiver<KeyedResult<K>>;

    fn deref(&self) -> &Self::Target {
        &self.receiver
    }
}

impl<K> Clone for Results<K> {
    fn clone(&self) -> Self {
        let Self { abandon_guard, receiver, set } = self;
        Self {
            abandon_guard: Arc::clone(abandon_guard),
            receiver: receiver.clone(),
            set: Weak::clone(set),
        }
    }
}

impl<K> fmt::Debug for Results<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Results").finish_non_exhaustive()
    }
}

impl<K> IntoIterator for Results<K> {
    type Item = KeyedResult<K>;
    type IntoIter = ResultsIter<K>;

    fn into_iter(self) -> ResultsIter<K> {
        ResultsIter(self)
    }
}

impl<K> IntoIterator for &Results<K> {
    type Item = KeyedResult<K>;
    type IntoIter = ResultsIter<K>;

    fn into_iter(self) -> ResultsIter<K> {
        ResultsIter(self.clone())
    }
}

/// The iterator over [`Results`]. It blocks until the next call ends.
#[derive(Debug)]
pub struct ResultsIter<K>(Results<K>);

impl<K> Iterator for ResultsIter<K> {
    type Item = KeyedResult<K>;

    fn next(&mut self) -> Option<Self::Item> {
        // An error means that the channel has ended.
        wait::recv(&self.0).ok()
    }
}
