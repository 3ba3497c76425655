//! Lets requests wait until the answer to their query changes.
//!
//! One task serves all watchers, in rounds. A round takes the new watchers, makes a linearizable
//! read, and then evaluates each distinct query once. As a result, a watcher only sees evaluations
//! after a read index of its own, and never goes backwards after a failover.
//!
//! Two rules bound the cost, however often the state changes. A pause after each round limits the time spent on
//! evaluations. The [`Pacer`] limits how often watchers return, and with that the time spent on HTTP. A waiting watcher
//! gets its answer without that delay. Only its return is delayed, and it then skips some answers.

use std::collections::HashMap;
use std::mem;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use raft_replica::LogPosition;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::admission::{Admitted, Limits, REQUEST_TIMEOUT, RequestLimiter};
use super::pacer::Pacer;
use super::queries::{EncodedAnswer, Queries};
use crate::caller::Caller;
use crate::digest::Digest;
use crate::failure::Failure;
use crate::format::Payload;
use crate::metrics::Metrics;

/// How many watchers with a small query may wait.
const MAX_WATCHERS: u32 = 10_240;

/// Each round decodes the queries again, so large ones get little space.
const LIMITS: Limits = Limits { small_requests: MAX_WATCHERS as usize, large_bytes: 4 << 20 };

/// The average time between two admitted watchers.
const ADMISSION_INTERVAL: Duration = Duration::from_micros(500);

/// The pause after a round, as a multiple of its duration, and its limits.
const PAUSE_FACTOR: u32 = 9;
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// How often disconnected watchers are forgotten while nothing else happens.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Watches {
    queries: Arc<Queries>,
    metrics: Metrics,
    admission: RequestLimiter,
    pacer: Pacer,
    /// The first watcher starts the task, since only a request is sure to run in an async runtime. Each queued watcher
    /// holds its permit, which bounds the queue.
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
    /// `None` takes any answer.
    unless: Option<Digest>,
    reply: oneshot::Sender<Result<EncodedAnswer, Failure>>,
}

impl Watches {
    pub(super) fn new(queries: Arc<Queries>, metrics: Metrics) -> Self {
        let admission = RequestLimiter::new(LIMITS);
        let pacer = Pacer::new(ADMISSION_INTERVAL, MAX_WATCHERS);
        Self { queries, metrics, admission, pacer, arrivals: OnceLock::new() }
    }

    /// Returns the first answer with another digest. Returns `None` if the wait times out, and a linearizable read then
    /// still finds the same digest.
    pub(super) async fn watch(
        &self,
        caller: Caller,
        query: Payload,
        watch: Watch,
    ) -> Result<Option<EncodedAnswer>, Failure> {
        let deadline = Instant::now() + watch.wait;
        let query = Arc::new(self.admission.admit(query)?);
        self.pacer.admit().await;
        self.queries.authorize(caller, Arc::clone(&query)).await?;
        let wait = deadline.saturating_duration_since(Instant::now());
        if let Ok(answer) = timeout(wait, self.next_answer(&query, Some(watch.unless))).await {
            return answer.map(Some);
        }
        // The copy may have fallen behind meanwhile. A server that is cut off must not report that nothing changed.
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
            // New watchers go first. Otherwise a state that always changes could keep them out.
            biased;
            count = arrivals.recv_many(&mut arrived, 2 * MAX_WATCHERS as usize) => if count == 0 {
                return;
            },
            // If this fails, the read below fails too.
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
    by_query: HashMap<Payload, Topic>,
    /// The last round saw at least this position.
    position: LogPosition,
}

#[derive(Default)]
struct Topic {
    watchers: Vec<Watcher>,
    has_new_watchers: bool,
}

impl Topics {
    fn add(&mut self, watcher: Watcher) {
        let topic = self.by_query.entry(watcher.query.payload.clone()).or_default();
        topic.watchers.push(watcher);
        topic.has_new_watchers = true;
    }

    /// Evaluates the queries whose answers may be new to a watcher. This runs the user's code.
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

    /// Forgets the watchers whose requests ended.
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
    fn evaluate(&mut self, query: &Payload, queries: &Queries) {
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
