//! Lets requests wait until the answer to their query changes.
//!
//! A request that waits in this way is called a watcher. One task serves all watchers, in rounds.
//! In each round, the task collects the new watchers, performs a linearizable read, and then
//! evaluates each distinct query once. Every answer that a watcher receives is therefore computed
//! after a linearizable read that began after the watcher arrived. As a result, a client never sees
//! an older state than before, even if it fails over to a server that lags behind.
//!
//! Two rules bound the cost, however often the state changes. First, the task pauses after each
//! round, which limits the time spent on evaluations. Second, the [`Pacer`] limits the rate at
//! which watch requests are admitted, which limits the time spent on HTTP. The pacer never delays
//! the answer to a watcher that is already waiting. It only delays the client's next request, so
//! the client may skip some intermediate answers.

use std::collections::HashMap;
use std::mem;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use raft_replica::LogPosition;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::pacer::Pacer;
use super::queries::{EncodedAnswer, Queries};
use super::request_limiter::{Admitted, Limits, REQUEST_TIMEOUT, RequestLimiter};
use crate::caller::Caller;
use crate::digest::Digest;
use crate::failure::Failure;
use crate::format::RequestBody;
use crate::metrics::Metrics;

/// How many watchers with a small query may wait.
const MAX_WATCHERS: u32 = 10_240;

/// The limits for waiting watchers. The limit for large queries is low, because every round has to
/// decode the queries again.
const LIMITS: Limits = Limits { small_requests: MAX_WATCHERS as usize, large_bytes: 4 << 20 };

/// The average time between two admitted watchers.
const ADMISSION_INTERVAL: Duration = Duration::from_micros(500);

/// After a round, the task pauses for this many times as long as the evaluations took, but for at
/// least `MIN_PAUSE` and at most `MAX_PAUSE`.
const PAUSE_FACTOR: u32 = 9;
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// How often the task removes the watchers whose clients have disconnected, during times when no
/// round runs.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Watches {
    queries: Arc<Queries>,
    metrics: Metrics,
    limiter: RequestLimiter,
    pacer: Pacer,
    /// Sends new watchers to the task that runs the rounds. The first watch request spawns that
    /// task, because `new` may be called outside an async runtime.
    ///
    /// The channel needs no bound of its own, because every queued watcher holds a permit from
    /// `limiter`.
    arrivals: OnceLock<mpsc::UnboundedSender<Watcher>>,
}

/// The parameters of a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Watch {
    pub unless: Digest,
    pub wait: Duration,
}

struct Watcher {
    query: Arc<Admitted>,
    /// The digest of the answer that the client already has. The watcher waits for an answer with a
    /// different digest. If this is `None`, the watcher accepts any answer.
    unless: Option<Digest>,
    reply: oneshot::Sender<Result<EncodedAnswer, Failure>>,
}

impl Watches {
    pub(super) fn new(queries: Arc<Queries>, metrics: Metrics) -> Self {
        let limiter = RequestLimiter::new(LIMITS);
        let pacer = Pacer::new(ADMISSION_INTERVAL, MAX_WATCHERS);
        Self { queries, metrics, limiter, pacer, arrivals: OnceLock::new() }
    }

    /// Waits for an answer whose digest differs from `watch.unless`, and returns that answer.
    ///
    /// When `watch.wait` has passed, this checks the answer once more with a linearizable read, and
    /// returns `None` if the digest is still the same.
    pub(super) async fn watch(
        &self,
        caller: Caller,
        query: RequestBody,
        watch: Watch,
    ) -> Result<Option<EncodedAnswer>, Failure> {
        let deadline = Instant::now() + watch.wait;
        let query = Arc::new(self.limiter.admit(query)?);
        self.pacer.admit().await;
        self.queries.authorize(caller, Arc::clone(&query)).await?;
        let wait = deadline.saturating_duration_since(Instant::now());
        if let Ok(answer) = timeout(wait, self.next_answer(&query, Some(watch.unless))).await {
            return answer.map(Some);
        }
        // The wait has timed out. This server may have missed a change because it is cut off from
        // the cluster, so confirm with a linearizable read before telling the client that nothing
        // has changed.
        let last_answer = timeout(REQUEST_TIMEOUT, self.next_answer(&query, None)).await;
        let answer = last_answer.map_err(|_| Failure::timed_out())??;
        Ok((answer.digest != watch.unless).then_some(answer))
    }

    async fn next_answer(
        &self,
        query: &Arc<Admitted>,
        unless: Option<Digest>,
    ) -> Result<EncodedAnswer, Failure> {
        let arrivals = self.arrivals.get_or_init(|| {
            let (sender, receiver) = mpsc::unbounded_channel();
            tokio::spawn(run_rounds(Arc::clone(&self.queries), self.metrics.clone(), receiver));
            sender
        });
        let (reply, answer) = oneshot::channel();
        let watcher = Watcher { query: Arc::clone(query), unless, reply };
        arrivals.send(watcher).map_err(|_| Failure::stopping())?;
        answer.await.map_err(|_| Failure::stopping())?
    }
}

/// Runs until the sender of `arrivals` is dropped.
async fn run_rounds(
    queries: Arc<Queries>,
    metrics: Metrics,
    mut arrivals: mpsc::UnboundedReceiver<Watcher>,
) {
    let mut topics = Topics::default();
    loop {
        metrics.watchers.set(topics.count_watchers());
        let has_watchers = !topics.by_query.is_empty();
        let position = topics.position;
        let mut arrived = Vec::new();
        tokio::select! {
            // Check for new watchers first. Otherwise, if the state changed constantly, the next
            // branch could win every time and starve them.
            biased;
            count = arrivals.recv_many(&mut arrived, 2 * MAX_WATCHERS as usize) => if count == 0 {
                return;
            },
            // Wait for the state to change. An error can be ignored here, because the linearizable
            // read below will fail as well, and that failure is reported to the watchers.
            _ = async { queries.backend.changed_since(position).await }, if has_watchers => {}
            () = sleep(SWEEP_INTERVAL), if has_watchers => {
                topics.sweep();
                continue;
            }
        }
        for watcher in arrived {
            topics.add(watcher);
        }

        let read = timeout(REQUEST_TIMEOUT, queries.catch_up()).await;
        if let Err(failure) = read.unwrap_or_else(|_| Err(Failure::timed_out())) {
            topics.fail_all(&failure);
            continue;
        }
        let begun = Instant::now();
        let round = {
            let queries = Arc::clone(&queries);
            let metrics = metrics.clone();
            async move {
                topics.evaluate(&queries, &metrics);
                topics
            }
        };
        topics = queries.pool.spawn(round).await;
        sleep((begun.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE)).await;
    }
}

/// The waiting watchers, grouped by the bytes of their queries.
#[derive(Default)]
struct Topics {
    by_query: HashMap<RequestBody, Topic>,
    /// The applied position just before the last round evaluated its queries. If the replica has
    /// moved past this position, the answers may have changed.
    position: LogPosition,
}

#[derive(Default)]
struct Topic {
    watchers: Vec<Watcher>,
    has_new_watchers: bool,
}

impl Topics {
    fn add(&mut self, watcher: Watcher) {
        let topic = self.by_query.entry(watcher.query.body.clone()).or_default();
        topic.watchers.push(watcher);
        topic.has_new_watchers = true;
    }

    /// Evaluates all queries if the state has changed since the last round, and otherwise only the
    /// queries that have new watchers. This runs the user's code, so it must be called on a thread
    /// of the query pool.
    fn evaluate(&mut self, queries: &Queries, metrics: &Metrics) {
        self.sweep();
        let position = queries.backend.applied_position();
        let has_changed = position != self.position;
        self.position = position;
        self.by_query.retain(|query, topic| {
            if has_changed || topic.has_new_watchers {
                metrics.watch_evaluations.inc();
                topic.evaluate(query, queries);
            }
            !topic.watchers.is_empty()
        });
    }

    /// Removes the watchers whose requests have ended, for example because the client disconnected.
    fn sweep(&mut self) {
        self.by_query.retain(|_, topic| {
            topic.watchers.retain(|watcher| !watcher.reply.is_closed());
            !topic.watchers.is_empty()
        });
    }

    fn fail_all(&mut self, failure: &Failure) {
        for (_, topic) in self.by_query.drain() {
            reply(topic.watchers, &Err(failure.clone()));
        }
    }

    fn count_watchers(&self) -> i64 {
        self.by_query.values().map(|topic| topic.watchers.len() as i64).sum()
    }
}

impl Topic {
    fn evaluate(&mut self, query: &RequestBody, queries: &Queries) {
        self.has_new_watchers = false;
        let evaluation = match queries.backend.evaluate(query) {
            Ok(evaluation) => evaluation,
            Err(failure) => return reply(mem::take(&mut self.watchers), &Err(failure)),
        };
        let is_current = |watcher: &Watcher| watcher.unless == Some(evaluation.digest);
        if self.watchers.iter().all(is_current) {
            return;
        }
        let (current, outdated) = mem::take(&mut self.watchers).into_iter().partition(is_current);
        self.watchers = current;
        reply(outdated, &queries.store(evaluation));
    }
}

fn reply(watchers: Vec<Watcher>, result: &Result<EncodedAnswer, Failure>) {
    for watcher in watchers {
        // The client may have disconnected.
        let _ = watcher.reply.send(result.clone());
    }
}
